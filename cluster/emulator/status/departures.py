"""Tells when the staying nodes have the distributed-log records of the leaving nodes, so that the latter may stop.

The supervisor and the simulator both apply this rule after that of `cluster.emulator.status.voters`.
A *copyset* is the set of nodes that store a record. A partition is *sealed* to end its epoch, so that the next epoch
can use other nodes. A leaving node is *awaited* if it has run during the change: its records must be copied first.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence, Set

from node.dlog.copysets import with_substitutes
from node.dlog.status import DlogSnapshot
from node.status.metrics import GroupSnapshot


class Departures:
    """Tracks the leaving nodes during a membership change.

    In every method, `logs` has the report on distributed logs of each node that answers, and `wanted` the target voters.
    """

    def __init__(self) -> None:
        self._change_index = 0
        """Group 0's commit index when the wanted voters were first seen to be committed; 0 before that."""
        self._copysets_by_node: dict[int, set[tuple[int, ...]]] = {}
        """The leaving nodes that have run during the change, with the copysets of their log records."""

    def begin(self) -> None:
        """Note that the wanted voters have changed."""
        self._change_index = 0

    def note(self, alive: Iterable[int], logs: Mapping[int, DlogSnapshot]) -> None:
        """Remember the copysets of the leaving nodes that are `alive`, because a dead node reports nothing."""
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

        Before that, the node may not know of every log. `rows` has each node's groups. Call this only once the
        wanted voters are committed: the first call takes the present commit index as the index of the change.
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

        A leaving node that is slow, or has died during the change, is awaited, because it may have the only copy.
        One that was dead before is not: the supervisor's `check_logs` has allowed the change without it.
        """
        if not leaving:
            return True
        staying = set(wanted) & answering
        awaited = self._copysets_by_node.keys() & leaving
        if not staying or not staying <= logs.keys():
            # Reports are missing. A new node sends none if no log exists, so succeed only in that case: the other
            # reports are current (they have `members`), they count no partition, and no dead node had records.
            if not all(logs[node].members for node in staying & logs.keys()):
                return False
            has_died_with_records = any(
                self._copysets_by_node[node] for node in awaited - logs.keys()
            )
            return not (has_died_with_records or any(report.total for report in logs.values()))
        # Each copyset, with substitutes for the leaving nodes, needs a majority of nodes that answer.
        for node in awaited:
            for copyset in self._copysets_by_node[node]:
                holders = with_substitutes(copyset, wanted)
                has_majority = 2 * len(staying.intersection(holders)) > len(holders)
                if not has_majority:
                    return False
        reports = [logs[node] for node in staying]
        # Do not wait for a partition that cannot be sealed, because it never finishes moving. But if it needs only
        # staying nodes, it can be sealed later, and until then an awaited node may have the only copies of old epochs.
        blocked_for_good: set[int] = set()
        for report in reports:
            may_seal_later = awaited and set(report.needed) <= set(wanted)
            if not may_seal_later:
                blocked_for_good.update(report.blocked)
        total = max(report.total for report in reports)
        # Each staying node must know the new members and all partitions (after a start, it may not), and have
        # moved all that can move. It must have searched the awaited nodes for records, and need none of them.
        return all(
            set(report.members) == set(wanted)
            and report.total == total
            and blocked_for_good.issuperset(report.moving)
            and awaited.issubset(report.leaving)
            and awaited.isdisjoint(report.needed)
            for report in reports
        )
