"""Which nodes count for the quorum from the moment that faults cut links."""

from dataclasses import replace
from itertools import permutations, product

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.tables import headline
from node.status.metrics import LinkSnapshot

PAIRS = list(permutations(range(1, 6), 2))


def split(*sides):
    return [link for link in PAIRS if not any(set(link) <= set(side) for side in sides)]


def with_cut(frame, links):
    fault = FaultTruth(1, "net-cut", (), "", 0, None, None, 1, "", links=tuple(links), sign="CUT")
    return replace(frame, faults=(fault,))


@pytest.mark.parametrize(
    ("links", "present", "is_cut_off"),
    [
        pytest.param(split((1, 2, 3), (4, 5)), (1, 2, 3), False, id="leader in the majority"),
        pytest.param(split((1, 2), (3, 4, 5)), (3, 4, 5), True, id="leader in the minority"),
        pytest.param(split((1, 2), (3, 4)), (1, 2), True, id="no majority"),
        pytest.param(split((1, 2, 3), (3, 4, 5)), (1, 2, 3), False, id="bridge"),
        pytest.param([(1, 2), (3, 1)], (1, 4, 5), False, id="one way"),
        pytest.param([*product((2, 3, 4, 5), [1])], (2, 3, 4, 5), True, id="deaf leader"),
        pytest.param([(2, 3), (3, 2)], (1, 2, 3, 4, 5), False, id="between followers"),
        pytest.param([(a, b) for a, b in PAIRS if (a - b) % 5 in (2, 3)], (1, 2, 5), False, id="ring"),
    ],
)  # fmt: skip
def test_only_nodes_with_links_to_a_possible_leader_count(
    healthy_frame, links, present, is_cut_off
):
    frame = with_cut(healthy_frame, links)
    assert frame.present() == frame.healthy() == present
    assert frame.is_leader_cut_off() == is_cut_off == ("cut off" in headline(frame))
    assert ("NO QUORUM" in headline(frame)) == (len(present) < 3)


def test_a_majority_counts_although_the_old_leader_does_not_hear_it(make_frame, make_node):
    leader = make_node(1, role="leader")
    links = tuple(LinkSnapshot(node, 4 * 10**9, -1) for node in (3, 4, 5))
    leader = replace(leader, snapshot=replace(leader.snapshot, links=links))
    others = [make_node(node, leader=0) for node in (2, 3, 4, 5)]
    for first in (leader, make_node(1, leader=0)):
        frame = with_cut(make_frame(first, *others), split((1, 2), (3, 4, 5)))
        assert frame.present() == (3, 4, 5)
        assert [len(frame.connected(without=node)) for node in (1, 3)] == [3, 2]
