"""Maps partitions to their Raft groups. Several partitions share one group, and therefore one leader."""

from node.raft.types import GroupId, Role
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft


class PartitionGroups:
    """The Raft groups that store the states of the partitions."""

    def __init__(self, raft: MultiRaft, numbers: range) -> None:
        self.numbers = numbers
        self._raft = raft

    def number_of(self, partition: int) -> GroupId:
        """Return the number of a partition's group."""
        return GroupId(self.numbers[partition % len(self.numbers)])

    def of(self, partition: int) -> GroupRuntime:
        """Return the group of a partition that the catalog has listed."""
        return self._raft.groups[self.number_of(partition)]

    def leader_of(self, partition: int) -> int:
        """Return the leader of a partition's group; 0 if none is known, or the group has not started."""
        group = self._raft.groups.get(self.number_of(partition))
        return group.core.leader if group else 0


def term_led(group: GroupRuntime) -> int:
    """Return the current term if this node leads the group and has applied an entry of that term; else 0.

    Having applied such an entry proves that the node's state includes everything that earlier leaders committed.
    """
    core = group.core
    if core.role is Role.LEADER and core.log.term_at(group.applied) == core.term:
        return core.term
    return 0
