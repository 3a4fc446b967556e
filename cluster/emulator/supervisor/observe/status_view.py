"""Decodes the status answers of one node (`node.status.wire` encodes them).

Each group is one *row* of an answer. An answer has a rising number, its *token*. A request sends the last token as
`since`, and gets a *delta*: only the rows that have changed after that answer.
"""

from dataclasses import dataclass, replace
from typing import Annotated, Any

import msgspec

from node.config import GROUPS_MAX
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.status.wire import PEER_FIELDS

Count = Annotated[int, msgspec.Meta(ge=0)]


@dataclass(frozen=True, slots=True)
class _Answer:
    """The part of an answer that is not in `NodeSnapshot`."""

    at_ns: Count
    names: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]
    token: Count
    since: Count


class StatusView:
    """The newest complete snapshot of one node, built from its answers."""

    def __init__(self, shown: int = GROUPS_MAX) -> None:
        """Snapshots include only the groups with a number below `shown`. Higher groups belong to log partitions."""
        self._shown = shown
        self.token = 0
        """The token to send as `since`; 0 asks for all rows."""
        self.at_ns = 0
        """The time of the newest answer (the machine's monotonic clock); 0 before the first."""
        self._groups: dict[int, GroupSnapshot] = {}
        self._incarnation = (0, 0)
        """The pid and the incarnation of the node that sent the newest answer."""

    def forget(self) -> None:
        """Start again, because the node has restarted."""
        self.token = self.at_ns = 0
        self._groups = {}

    def take(self, document: object) -> NodeSnapshot | None:
        """Merge an answer into the view, and return the complete snapshot.

        Return None for an answer that is out of date, or is a delta to an answer that we lack. Raises
        `msgspec.ValidationError` for a malformed one. In these cases the view does not change.
        """
        snapshot = msgspec.convert(document, NodeSnapshot)
        answer = msgspec.convert(document, _Answer)
        groups = [_group(answer.names, row) for row in answer.rows]
        changed = {group.group: group for group in groups}
        incarnation = (snapshot.pid, snapshot.incarnation)
        is_same_incarnation = incarnation == self._incarnation
        is_delta = answer.since > 0
        if is_delta and (answer.since > self.token or not is_same_incarnation):
            return None  # we lack its base, so the next request asks for more rows
        if is_same_incarnation and answer.token <= self.token:
            return None  # a late answer: a newer one has arrived
        self._groups = self._groups | changed if is_delta else changed
        self.token = answer.token
        self.at_ns = answer.at_ns
        self._incarnation = incarnation
        shown = tuple(group for group in self.groups if group.group < self._shown)
        return replace(snapshot, groups=shown)

    @property
    def groups(self) -> tuple[GroupSnapshot, ...]:
        """All groups of the node."""
        return tuple(self._groups.values())


def _group(names: tuple[str, ...], row: tuple[Any, ...]) -> GroupSnapshot:
    """Decode a row. Its values are in the order of `names`, and its peers are rows themselves."""
    try:
        document = dict(zip(names, row, strict=True))
        peers = document.get("peers", ())
        document["peers"] = [dict(zip(PEER_FIELDS, peer, strict=True)) for peer in peers]
    except (TypeError, ValueError) as error:
        raise msgspec.ValidationError(f"a row does not match its names: {error}") from None
    return msgspec.convert(document, GroupSnapshot)
