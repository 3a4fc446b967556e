"""Encodes status answers: groups as rows, and only rows that changed.

    answer    at_ns: u64               the moment that it is of (the machine's monotonic clock)
              the maps of `NodeSnapshot.encode`, whose `groups` are empty, and
              rows: [[value, …], …]    in the order of `ROW_FIELDS`, the peers as rows themselves
              names: ["group", …]      that order
              token: u64               names this answer
              since: u64               rows that did not change after the answer of that token are
                                       left out; 0: none is

A node of 1,024 groups has 60 KB of rows, and most groups are quiescent. A supervisor asks ten times a
second. It says which answer it has (`status {since}`), and gets the rows that changed since. A group that
stays quiescent costs one comparison. A request that names no earlier answer gets all rows.

The supervisor decodes the answers with `cluster.emulator.supervisor.observe.status_view`.
"""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, fields
from operator import attrgetter
from typing import Any, Final

from node.raft.types import GroupId
from node.runtime.group import GroupRuntime
from node.status.metrics import GroupSnapshot, NodeSnapshot, PeerSnapshot

ROW_FIELDS: Final = tuple(spec.name for spec in fields(GroupSnapshot))
PEER_FIELDS: Final = tuple(spec.name for spec in fields(PeerSnapshot))
_peer_values: Final = attrgetter(*PEER_FIELDS)
_row_values: Final = attrgetter(*ROW_FIELDS)


@dataclass(slots=True)
class _Row:
    """One group's row, when it changed, and a value that is equal while a quiescent group is unchanged."""

    values: list[Any]
    changed: int
    key: tuple[int, ...] | None


class RowTable:
    """The rows of a node's groups, while the process runs. Main thread."""

    def __init__(
        self,
        key: Callable[[GroupRuntime], tuple[int, ...] | None],
        snapshot: Callable[[GroupRuntime, int], GroupSnapshot],
    ) -> None:
        """`snapshot` builds the status of a group. `key` returns a fingerprint with which that work can be skipped.

        A group is unchanged while its fingerprint stays equal. A fingerprint of None says nothing.
        """
        self.token = 0
        """Numbers the calls of `check`. The supervisor sends back the number that it has, to get only newer rows."""
        self._key = key
        self._snapshot = snapshot
        self._rows: dict[int, _Row] = {}

    def check(self, groups: Mapping[GroupId, GroupRuntime], now: int) -> None:
        """Bring the row of each group up to date, and mark the rows that changed with a new token."""
        self.token += 1
        rows, key_of = self._rows, self._key
        for number, group in groups.items():
            row, key = rows.get(number), key_of(group)
            # An equal fingerprint means that the row is still right.
            if row is not None and key is not None and row.key == key:
                continue
            values = _encoded(self._snapshot(group, now))
            if row is None or row.values != values:
                rows[number] = _Row(values, self.token, key)
            else:
                # The values are the same, so the row keeps its token and is not sent again.
                row.key = key

    def changed_after(self, token: int) -> list[list[Any]]:
        """Return the rows that changed after the state with this token, in the order of the groups."""
        return [row.values for row in self._rows.values() if row.changed > token]


def _encoded(group: GroupSnapshot) -> list[Any]:
    """Return a group's status as a row: its values in the order of `ROW_FIELDS`, with the peers as nested rows."""
    values = list(_row_values(group))
    values[-1] = [_peer_values(peer) for peer in group.peers]
    if group.lags:
        values[ROW_FIELDS.index("lags")] = [asdict(lag) for lag in group.lags]
    return values


assert ROW_FIELDS[-1] == "peers", "the encoder replaces the last field"


def encode_status(own: NodeSnapshot, rows: RowTable, since: object, at_ns: int) -> dict[str, Any]:
    """Return the answer to `status`: the node's own fields, and the rows that changed after the answer `since`.

    If `since` is not the token of an earlier answer, the answer has all rows.
    """
    known = since if type(since) is int and 0 < since < rows.token else 0
    return own.encode() | {
        "at_ns": at_ns,
        "rows": rows.changed_after(known),
        "names": ROW_FIELDS,
        "token": rows.token,
        "since": known,
    }
