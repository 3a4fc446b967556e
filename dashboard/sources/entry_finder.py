"""Follows the entries of a put through the logs of a running cluster, by asking its nodes."""

import msgspec

from cluster.client.core import group_of
from cluster.emulator.local import LocalCluster, ask_nodes
from cluster.emulator.status.frames import ClusterFrame
from cluster.operate.wal_entries import has_entry
from node.status.puts import Copy, PutAnswer, PutQuery


class EntryFinder:
    """Finds the log entries of one put on every node. For one thread at a time.

    The search begins after the commit index from before the put. A `Copy` is such an entry in one node's log.
    """

    def __init__(
        self, cluster: LocalCluster, before: ClusterFrame, key: bytes, value: bytes
    ) -> None:
        """Prepare the search. Call this before the put is sent, with the newest status as `before`."""
        self.group = group = group_of(key, before.groups)
        self.copies: dict[int, list[Copy]] = {}
        """The put's entries by node, as of that node's last answer. Each retry of the put adds an entry."""
        self.searched: set[int] = set()
        """The nodes that have searched all of their log at the last poll, so that `copies` is complete."""
        committed = max(
            (state.commit for node_frame in before.nodes if (state := node_frame.group(group))),
            default=0,
        )
        self._query = PutQuery.of(group, committed + 1, key, value)
        self._starts = {node_frame.node: committed + 1 for node_frame in before.nodes}
        """By node: the index at which its next search begins."""
        self._states = [
            state for node_frame in before.nodes if (state := node_frame.last_group(group))
        ]
        """The state of each node's log before the put."""
        self._with_gaps: set[int] = set()
        """The nodes that could not search some entries, because of a snapshot or damage."""
        self._earlier: set[tuple[int, int]] = set()
        """Index and term of the equal puts that were written after that status, but before this one."""
        # Our put is not sent yet, so whatever this poll finds is an earlier put of the same key and value.
        self.poll(cluster)
        self._earlier = {
            (copy.index, copy.term) for copies in self.copies.values() for copy in copies
        }
        self.copies.clear()
        self._with_gaps.clear()

    def poll(self, cluster: LocalCluster) -> None:
        """Ask the nodes for new entries of the put, and update `copies` and `searched`. Raises `CommandError`."""
        query = msgspec.structs.asdict(self._query)
        queries = {node: query | {"start": start} for node, start in self._starts.items()}
        answers = ask_nodes(cluster, "put", queries)
        self.searched = set()
        for node, answer in msgspec.convert(answers, dict[int, PutAnswer]).items():
            # Entries before the start of this search are final. Later ones may be gone, so the answer replaces them.
            settled = [
                copy for copy in self.copies.get(node, ()) if copy.index < self._starts[node]
            ]
            self.copies[node] = [*settled, *filter(self._is_new, answer.copies)]
            self._starts[node] = answer.next
            if answer.has_gap:
                self._with_gaps.add(node)
            if answer.is_at_end and node not in self._with_gaps:
                self.searched.add(node)

    def _is_new(self, copy: Copy) -> bool:
        """Tell whether an entry comes from this put, and not from an earlier put of the same key and value.

        A lagging follower may receive such an earlier entry only now.
        """
        if any(has_entry(state, copy.index, copy.term) for state in self._states):
            return False
        return (copy.index, copy.term) not in self._earlier
