"""Which node should lead a group (`node.assembly.Member`)."""

import pytest

from node.assembly import Member
from node.raft.types import NO_NODE, GroupId, NodeId

VOTERS = (NodeId(1), NodeId(2), NodeId(3))


@pytest.mark.parametrize(
    ("groups", "chosen", "expected"),
    [
        (1, 0, [0]),
        (1, 3, [3]),
        (4, 0, [1, 2, 3, 1]),
        (4, 3, [3, 3, 3, 3]),
        (1, 9, [0]),
    ],
    ids=["any", "one", "spread", "one for all groups", "not a voter"],
)
def test_the_preferred_node_has_the_first_rank(groups, chosen, expected):
    for group, preferred in enumerate(expected):
        members = [Member(x, VOTERS, 1, groups, preferred_leader=NodeId(chosen)) for x in VOTERS]
        configs = [member.core_config(GroupId(group)) for member in members]
        assert {x.preferred for x in map(Member.policy_config, members, configs, strict=True)} == {
            preferred
        }
        if preferred != NO_NODE:
            assert [config.node for config in configs if config.rank == 0] == [preferred]
            assert sorted(config.rank for config in configs) == [0, 1, 2]
