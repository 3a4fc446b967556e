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
        self._copysets_by_node: dict[int, set[tuple[int, ...]]] = {}
        """The leaving nodes that have run during the change, with the copysets of their log records."""

    def begin(self) -> None:
        """Note that the wanted voters have changed."""
        self._change_index = 0

    def note(self, alive: Iterable[int], logs: Mapping[int, DlogSnapshot]) -> None:
        """Remember what the leaving nodes that are `alive` store, because their status ends with their process."""
        for node in alive:
            copysets = self._copysets_by_node.setdefault(node, set())
            if node in logs:
                copysets.update(copyset for copyset, _records in logs[node].copysets)

    def forget(self, nodes: Iterable[int]) -> None:
        """Wait no longer for the records of nodes: they have left, or their data is given up."""
        for node in nodes:
            self._copysets_by_node.pop(node, None)

    def has_applied(
        self,
        wanted: tuple[int, ...],
        rows: Mapping[int, Sequence[GroupSnapshot]],
        logs: Mapping[int, DlogSnapshot],
    ) -> bool:
        """Tell whether a staying node has applied the membership change, and read the catalog of logs since.

        Before that, the node may not know of every log. `wanted` are the target voters, and `rows`
        has each node's groups.
        """
        group_0_by_node = {
            node: row for node in wanted for row in rows.get(node, ()) if row.group == 0
        }
        self._change_index = self._change_index or max(
            row.commit for row in group_0_by_node.values()
        )
        return any(
            row.applied >= self._change_index and (node not in logs or logs[node].members == wanted)
            for node, row in group_0_by_node.items()
        )

    def records_have_moved(
        self,
        wanted: tuple[int, ...],
        leaving: Collection[int],
        answering: Set[int],
        logs: Mapping[int, DlogSnapshot],
    ) -> bool:
        """Tell whether the staying nodes have copied the log records of the leaving nodes.

        `wanted` are the target voters. Only nodes that were dead before the change are not awaited,
        which `check_logs` has allowed. A node that is slow, or has died since, may have the only
        copy.
        """
        if not leaving:
            return True
        staying = set(wanted) & answering
        awaited = self._copysets_by_node.keys() & leaving
        if not staying or not staying <= logs.keys():
            # A new node never reports on logs if there is no catalog. Then nothing must be stored anywhere.
            if not all(logs[node].members for node in staying & logs.keys()):
                return False
            has_died_with_records = any(
                self._copysets_by_node[node] for node in awaited - logs.keys()
            )
            return not (has_died_with_records or any(report.total for report in logs.values()))
        for node in awaited:
            for copyset in self._copysets_by_node[node]:
                holders = with_substitutes(copyset, wanted)
                has_majority = 2 * len(staying.intersection(holders)) > len(holders)
                if not has_majority:
                    return False
        reports = [logs[node] for node in staying]
        # A partition that cannot be sealed never finishes moving. But it can be sealed later if it needs
        # only nodes that stay, and until then an awaited node may have the only copies of earlier epochs.
        blocked_for_good: set[int] = set()
        for report in reports:
            may_seal_later = awaited and set(report.needed) <= set(wanted)
            if not may_seal_later:
                blocked_for_good.update(report.blocked)
        total = max(report.total for report in reports)
        return all(
            set(report.members) == set(wanted)
            and report.total
            == total  # a node that has just started may not know every partition yet
            and blocked_for_good.issuperset(report.moving)
            and awaited.issubset(report.leaving)
            and awaited.isdisjoint(report.needed)
            for report in reports
        )
