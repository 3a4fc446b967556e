"""What sequencers ask of Raft: to store a partition's state, to end a term, or to transfer a group."""

from typing import Final

from node.dlog.epochs import PartitionState, pack_state
from node.dlog.loop import Loop
from node.dlog.partition_groups import PartitionGroups, term_led
from node.kv import commands
from node.limits import MIB
from node.raft.cause import Reason
from node.raft.types import NodeId
from node.runtime.group import GroupRuntime

_QUEUED_BYTES_MAX: Final = MIB // 4
"""Proposals are written early at this size. A checkpoint has at most 80 KB, and usually a few hundred bytes."""


class Proposals:
    """Collects the states that sequencers propose in one turn, so that each group writes one batch."""

    def __init__(self, loop: Loop, groups: PartitionGroups) -> None:
        self._loop = loop
        self._groups = groups
        self._queued: dict[GroupRuntime, list[commands.Operation]] = {}
        """By Raft group: the puts of partition states that `flush` will write."""
        self._queued_bytes = 0

    def propose(self, partition: int, term: int, state: PartitionState) -> bool:
        """Queue a partition's new state for its Raft group, and return whether it was accepted.

        It is refused unless this node leads the group in `term` and is not transferring the leadership. The queue
        is written at the end of the turn, or at once if it has grown large.
        """
        group = self._groups.of(partition)
        # Raft has already run in this turn, so it needs another one to send the new entry.
        self._loop.request_turn()
        if term_led(group) != term or group.core.hands_over:
            return False
        packed = pack_state(state)
        self._queued.setdefault(group, []).append(commands.put(b"%d" % partition, packed))
        self._queued_bytes += len(packed)
        if self._queued_bytes >= _QUEUED_BYTES_MAX:
            self.flush()
        return True

    def flush(self) -> None:
        """Write the queued states to their groups.

        Call this before anything can end a term or begin a transfer. Afterwards the group would refuse
        a state that `propose` has already accepted.
        """
        for group, puts in self._queued.items():
            is_written = group.write_own(puts, self._loop.now)
            assert is_written, "no transfer has begun since `propose`"
        self._queued = {}
        self._queued_bytes = 0

    def hand_over(self, group: GroupRuntime, node: int) -> None:
        """Transfer a group's leadership to a node that can serve its partitions."""
        self.flush()
        group.transfer(NodeId(node), Reason.UNFIT, self._loop.now)
        self._loop.request_turn()

    def end_term(self, partition: int, term: int) -> None:
        """Step down and campaign again, if this node still leads the partition's group in `term`.

        A sequencer does this to get a new epoch, for example on other storage nodes, because each epoch needs its
        own term.
        """
        group = self._groups.of(partition)
        if term and term_led(group) == term:
            self.flush()
            group.campaign_again(self._loop.now)
            self._loop.request_turn()
