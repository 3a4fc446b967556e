"""What Raft still promises for one group when nodes acknowledge entries that they have not synced.

Theory of operation. Terms and votes are synced under every policy, so a term still has one leader, and a term and an
index still name one entry. But a power cut can take entries that a leader has counted. A later leader may then commit
other entries at their indexes, so the commits form a tree.

A commit is therefore *tentative* until a majority of the nodes that had the entry in the leader's term has synced it.
From then on Raft's proof holds for this entry and all before it: they are *firm*. `invariants` applies all its rules to
the firm commits. Of a tentative commit it demands that a majority has written it, and that later leaders have it
unless a power cut has taken it from that majority.

The checkers count an answer from a lost entry as unknown. A node that has applied such an entry restarts; if its
snapshot contains the entry, the seed fails.
"""

from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass

from cluster.testing.sim.checks.shadow_state import Change, GroupPicture, StoredLog
from node.raft.core import Core
from node.raft.types import BatchMeta, Index, Membership, NodeId, Role


def holds_majorities(membership: Membership, nodes: Sequence[NodeId] | Set[NodeId]) -> bool:
    """Tell whether `nodes` are most of the voters, and of the voters before. Not the core's own word."""
    parts = [part for part in (membership.voters, membership.outgoing) if part]
    return all(2 * len(set(part) & set(nodes)) > len(part) for part in parts)


@dataclass(slots=True)
class _Count:
    """A batch that a leader has committed by counting, and the nodes that have it from that leader."""

    batch: BatchMeta
    memberships: tuple[Membership, Membership]
    holders: set[NodeId]

    def is_quorum(self, nodes: Set[NodeId]) -> bool:
        return any(holds_majorities(membership, nodes) for membership in self.memberships)


class TentativeCommits:
    """The commits of a group that are not firm, and the records that its nodes have not synced."""

    def __init__(self, group: GroupPicture) -> None:
        self.is_used = False
        """Whether a node has ever completed a write without a sync. Until then, every commit is firm."""
        self._group = group
        self._unsynced: dict[NodeId, tuple[StoredLog, list[Change]]] = {}
        """By node: its log at the last sync, and the records that it has written since."""
        self._forgotten: dict[BatchMeta, set[NodeId]] = {}
        """The nodes that may have acknowledged a batch before they lost it."""
        self._batches: dict[tuple[int, int], tuple[BatchMeta, int]] = {}
        """By term and last index: each batch that was ever tentative, and the term of the one before it."""
        self._counts: list[_Count] = []

    def __contains__(self, place: tuple[int, int]) -> bool:
        """Tell whether the batch that ends at (term, index) was ever a tentative commit."""
        return place in self._batches

    # ---- disks ---------------------------------------------------------------------------

    def written(self, node: NodeId, changes: Sequence[Change]) -> None:
        """Note records without a sync, before they are applied to the model of the node's disk."""
        self.is_used = True
        if node not in self._unsynced:
            self._unsynced[node] = self._group.nodes[node].durable.copy(), []
        self._unsynced[node][1].extend(changes)

    def synced(self, node: NodeId) -> None:
        """Note that all records of a node's model are durable."""
        self._unsynced.pop(node, None)

    def lost(self, node: NodeId) -> None:
        """Take back the unsynced records of a node that is down. Its next start may find a prefix of them."""
        if node not in self._unsynced:
            return
        seen = self._group.nodes[node]
        seen.durable, changes = self._unsynced.pop(node)
        seen.unsynced[:0] = changes
        for batch in (change for change in changes if isinstance(change, BatchMeta)):
            self._forgotten.setdefault(batch, set()).add(node)
        for count in self._counts:
            if not seen.durable.holds(count.batch):
                count.holders.discard(node)

    # ---- commits -------------------------------------------------------------------------

    def takes(self, core: Core, batches: Sequence[BatchMeta]) -> bool:
        """Take the batches that a node has just committed. False if that is firm, or not even tentative."""
        last = batches[-1]
        if (last.term, last.last_index) in self._batches:
            return True
        # A leader may commit and step down in one turn.
        has_led = (
            core.role is not Role.LEADER and self._group.leaders.get(last.term) == core.config.node
        )
        if self._group.committed_at(last.base_index) == last or not (
            last.term == core.term or has_led
        ):
            return False
        holders = {node for node, seen in self._group.nodes.items() if seen.durable.holds(last)}
        count = _Count(last, (core.membership, core.memberships.committed(core.commit)), holders)
        if not count.is_quorum(holders | self._forgotten.get(last, set())):
            return False
        if last in self._forgotten:  # the others may have it from a later leader
            count.holders = self._holders_in_term(last)
        for batch in batches:
            before = core.log.term_at(Index(batch.base_index - 1)) or 0
            self._batches[batch.term, batch.last_index] = batch, before
        self._counts.append(count)
        return True

    def settle(self) -> Iterator[tuple[BatchMeta, int, int]]:
        """Yield the batches that have become firm, in order: each with the term before it, and that of its commit.

        The caller adds each to the group's commits.
        """
        for count in list(self._counts):
            count.holders |= self._holders_in_term(count.batch)
            if count.is_quorum(
                {node for node in count.holders if self._has_synced(node, count.batch)}
            ):
                self._counts.remove(count)
                path, place = [], (int(count.batch.term), int(count.batch.last_index))
                while place in self._batches:
                    batch, before = self._batches[place]
                    if self._group.committed_at(batch.base_index) == batch:
                        break
                    path.append((batch, before, count.batch.term))
                    place = before, batch.base_index - 1
                yield from reversed(path)

    def kept(self, term: int) -> list[BatchMeta]:
        """Return the tentative commits from before a term that a majority has not lost."""
        return [
            count.batch
            for count in self._counts
            if count.batch.term < term and count.is_quorum(count.holders)
        ]

    def _holders_in_term(self, batch: BatchMeta) -> set[NodeId]:
        return {
            node
            for node, seen in self._group.nodes.items()
            if seen.durable.hard_state.term == batch.term and seen.durable.holds(batch)
        }

    def _has_synced(self, node: NodeId, batch: BatchMeta) -> bool:
        return node not in self._unsynced or self._unsynced[node][0].holds(batch)
