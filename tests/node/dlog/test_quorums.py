"""Quorums, copysets and the chance of a loss."""

from itertools import combinations, product

import msgspec
import pytest

from node.dlog.catalog import LogSpec
from node.dlog.copysets import RULES, p_loss, p_loss_exact, possible, rendezvous, with_substitutes
from node.dlog.quorums import Placement, Promises, Replication

FIVE = (1, 2, 3, 4, 5)


@pytest.mark.parametrize(
    ("how", "nodes", "expected"),
    [
        (Replication(3, 1, 3), (), Promises(0, 2, 0, 0, 3)),
        (Replication(3, 2, 1), (), Promises(1, 1, 1, 1, 2)),
        (Replication(3, 3, 1), (), Promises(2, 0, 2, 2, 1)),
        (Replication(3, 3, 1), FIVE[:3], Promises(2, 0, 0, 2, 1)),
        (Replication(3, 2, 2, "record"), FIVE, Promises(1, 2, 1, 1, 4)),
    ],
)
def test_what_a_choice_promises_on_five_nodes(how, nodes, expected):
    assert LogSpec("log", (), how, nodes).promises(FIVE) == expected


def test_a_sequencer_that_stores_nothing_needs_a_spare_node_for_a_failover():
    log = LogSpec("log", (), Replication(3, 3), sequencer_stores=False)
    assert [log.promises(FIVE[:size]).failover for size in (4, 5)] == [0, 1]


@pytest.mark.parametrize(("rule", "w"), list(product(RULES, (1, 2, 3))))
def test_a_seal_is_enough_exactly_if_it_meets_every_write_quorum(rule, w):
    placement = Placement(
        Replication(3, w, 1, rule, block=1), FIVE[: 3 if rule == "partition" else 5]
    )
    picked = {placement.pick(7, offset, set(FIVE)) or () for offset in range(200)}
    quorums = [set(each) for copyset in picked for each in combinations(copyset, w)]
    for sealed in (set(each) for size in range(6) for each in combinations(FIVE, size)):
        assert placement.can_seal(sealed) == all(sealed & quorum for quorum in quorums)


def test_a_sticky_copyset_lasts_for_a_block_unless_it_has_no_quorum():
    placement = Placement(Replication(3, 3, 1, "sticky", block=50), FIVE)
    assert len({placement.pick(1, offset, set(FIVE)) for offset in range(50)}) == 1
    assert {placement.pick(1, offset, {2, 4, 5}) for offset in range(500)} == {(2, 4, 5)}
    assert placement.pick(1, 0, {2, 4}) is None


def test_the_formula_gives_the_figure_of_cidons_paper_and_agrees_with_counting():
    assert p_loss(5_000, 3, 5_000 // 3, 50) == pytest.approx(0.00157, abs=1e-5)
    nine = tuple(range(9))
    few = possible("cidon", nine, 3, 2)
    assert sorted(sum(few, ())) == list(nine)
    assert p_loss_exact(nine, few, 3) == pytest.approx(p_loss(9, 3, 3, 3)) == 3 / 84
    assert (p_loss(9, 3, 84, 3), p_loss(9, 3, 84, 2)) == (1, 0)


def test_a_node_that_leaves_moves_only_its_own_keys():
    for key in range(50):
        assert rendezvous(key, FIVE[:4]) == [node for node in rendezvous(key, FIVE) if node != 5]
    assert with_substitutes((1, 2, 3), (2, 3, 9)) == (2, 3, 9)
    assert with_substitutes((1, 2, 3), FIVE) == (1, 2, 3)


@pytest.mark.parametrize("rule", RULES)
def test_a_new_epoch_without_its_dead_nodes_survives_one_more_death(rule):
    log = LogSpec("log", (), Replication(3, 2, 1, rule))
    for partition, dead in product(range(8), [*combinations(FIVE[1:], 1), (2, 3)]):
        up = set(FIVE) - set(dead)
        placement = log.placement(partition, FIVE, 1, up)
        assert set(placement.nodes) <= up
        assert all(placement.can_seal(up - {node}) for node in up)


@pytest.mark.parametrize("rule", RULES)
def test_a_new_epoch_keeps_a_dead_node_if_there_is_no_spare_one(rule):
    log = LogSpec("log", (), Replication(3, 2, 1, rule))
    assert log.placement(0, FIVE[:3], 1, {1, 3}).nodes == FIVE[:3]


REGIONS = dict(zip(FIVE, ("us", "us", "eu", "eu", "asia"), strict=True))


@pytest.mark.parametrize("rule", RULES)
def test_both_quorums_survive_any_region_also_after_the_placement_was_stored(rule):
    log = LogSpec("log", (), Replication(3, 2, 2, rule))
    for partition, sequencer, dead in product(range(4), (1, 3, 5), (0, 2, 4)):
        chosen = log.placement(partition, FIVE, sequencer, set(FIVE) - {dead}, regions=REGIONS)
        placement = msgspec.msgpack.decode(msgspec.msgpack.encode(chosen), type=Placement)
        assert {*sum(placement.copysets, ())} == {*placement.nodes}
        for lost in ("us", "eu", "asia"):
            up = {node for node in FIVE if REGIONS[node] != lost} - {dead}
            assert all(x(up) for x in (placement.can_seal, placement.can_read, placement.can_write))
    assert log.replicas(0, FIVE, 1, regions=REGIONS) == (1, 3, 5)
    assert b"regions" not in msgspec.msgpack.encode(log.placement(0, FIVE, 1, set(FIVE)))
