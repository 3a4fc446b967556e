"""Tells when the other nodes have the log records of those that leave, so that these may stop.

The supervisor and the simulator's operator both use this rule, after that of `cluster.emulator.status.voters`.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence, Set

from node.dlog.copysets import with_substitutes
from node.dlog.status import DlogSnapshot
from node.status.metrics import GroupSnapshot


class Departures:
    """What is known about the nodes that leave. `logs` always has the reports of the nodes that answer."""

    def __init__(self) -> None:
        self._change_index = 0
        """An index of group 0 from when the wanted voters were committed; 0 before that."""
        self._awaited: dict[int, set[tuple[int, ...]]] = {}
        """The leaving nodes that have run during the change, with the copysets of their log records."""

    def begin(self) -> None:
        """Note that the wanted voters have changed."""
        self._change_index = 0

    def note(self, alive: Iterable[int], logs: Mapping[int, DlogSnapshot]) -> None:
        """Remember what the leaving nodes that are `alive` store, because their status ends with their process."""
        for node in alive:
            copysets = self._awaited.setdefault(node, set())
            copysets.update(x for x, _ in (logs[node].copysets if node in logs else ()))

    def forget(self, nodes: Iterable[int]) -> None:
        """Wait no longer for the records of nodes: they have left, or their data is given up."""
        for node in nodes:
            self._awaited.pop(node, None)

    def has_applied(
        self,
        wanted: tuple[int, ...],
        rows: Mapping[int, Sequence[GroupSnapshot]],
        logs: Mapping[int, DlogSnapshot],
    ) -> bool:
        """Tell whether a staying node has applied the change, and read the catalog since.

        Before that, it may not know of every log.
        """
        roots = {node: row for node in wanted for row in rows.get(node, ()) if row.group == 0}
        self._change_index = self._change_index or max(row.commit for row in roots.values())
        return any(
            row.applied >= self._change_index and (node not in logs or logs[node].members == wanted)
            for node, row in roots.items()
        )

    def records_have_moved(
        self,
        wanted: tuple[int, ...],
        leaving: Collection[int],
        answering: Set[int],
        logs: Mapping[int, DlogSnapshot],
    ) -> bool:
        """Tell whether the nodes have copied the log records of those that leave.

        They give up only on nodes that were dead before the change, which `check_logs` has allowed. One
        that is slow, or has died since, may have the only copy.
        """
        staying = set(wanted) & answering
        if not leaving:
            return True
        awaited = self._awaited.keys() & leaving
        if not staying or not staying <= logs.keys():
            # Without a catalog, a new node never reports.
            if not all(logs[node].members for node in staying & logs.keys()):
                return False
            has_died_with_records = any(self._awaited[node] for node in awaited - logs.keys())
            return not (has_died_with_records or any(log.total for log in logs.values()))
        for copyset in (each for node in awaited for each in self._awaited[node]):
            holders = with_substitutes(copyset, wanted)
            if 2 * len(staying.intersection(holders)) <= len(holders):
                return False
        # A partition that cannot be sealed never finishes moving. But it can be sealed later if it needs
        # only nodes that stay, and until then an awaited node may have the only copies of earlier epochs.
        blocked = {
            partition
            for log in map(logs.__getitem__, staying)
            if not (awaited and set(log.needed) <= set(wanted))
            for partition in log.blocked
        }
        total = max(logs[node].total for node in staying)
        return all(
            set(log.members) == set(wanted)
            and log.total == total  # a node that has just started may not know every partition yet
            and blocked.issuperset(log.moving)
            and awaited.issubset(log.leaving)
            and awaited.isdisjoint(log.needed)
            for log in map(logs.__getitem__, staying)
        )
