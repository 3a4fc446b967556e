"""Follows the entries of a put through the logs of a running cluster, by asking its nodes."""

import msgspec

from cluster.client.core import group_of
from cluster.emulator.local import LocalCluster, ask_nodes
from cluster.emulator.status.frames import ClusterFrame
from cluster.operate.wal_entries import has_entry
from node.status.puts import Copy, PutAnswer, PutQuery


class EntryFinder:
    """Searches the logs from where they were committed before the put. For one thread at a time."""

    def __init__(
        self, cluster: LocalCluster, before: ClusterFrame, key: bytes, value: bytes
    ) -> None:
        """Call it before the put is sent. `before` is the newest status."""
        self.group = group = group_of(key, before.groups)
        self.copies: dict[int, list[Copy]] = {}
        """By node: the entries of the put that it had when it last answered. A retry adds an entry."""
        self.searched: set[int] = set()
        """The nodes that have searched all of their log at the last poll, so that `copies` is complete."""
        committed = max(
            (state.commit for node_frame in before.nodes if (state := node_frame.group(group))),
            default=0,
        )
        self._query = PutQuery.of(group, committed + 1, key, value)
        self._starts = {node_frame.node: committed + 1 for node_frame in before.nodes}
        self._states = [
            state for node_frame in before.nodes if (state := node_frame.last_group(group))
        ]
        self._with_gaps: set[int] = set()
        self._earlier: set[tuple[int, int]] = set()
        """Index and term of the equal puts that were written after that status, but before this one."""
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
        """Tell whether an entry comes from this put, and not from an equal earlier one that a follower gets only now."""
        if any(has_entry(state, copy.index, copy.term) for state in self._states):
            return False
        return (copy.index, copy.term) not in self._earlier
