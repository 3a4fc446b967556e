"""What each fault does to links and clocks, from its command to the frames that leave."""

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.faults.table import ACTIONS
from node.faults.rules import COUNTED_MAX, read_rules, write_rules
from node.transport.faulty import HELD_BYTES_MAX
from tests.cluster.emulator.faults.wire import FIVE, Wire, rules_of
from wal.common.quantities import MS


def reached(line: str, members=FIVE) -> dict[int, set[int]]:
    (rule,) = rules_of(line, members)
    return {one: {two for two in members if (one, two) not in rule.links} for one in members}


def test_there_are_at_least_38_kinds_of_faults_that_can_end_by_themselves():
    assert sum("for_ms" in action.options for action in ACTIONS) >= 38


def test_a_partition_may_name_both_sides_and_the_rest_is_a_third():
    assert reached("net partition n1,n2 n3,n4,n5") == reached("net partition n1,n2")
    assert list(reached("net partition n1 n2,n3").values()) == [{1}, {2, 3}, {2, 3}, {4, 5}, {4, 5}]
    with pytest.raises(CommandError, match="n2 cannot be on both sides"):
        reached("net partition n1,n2 n2,n3")


def test_each_shape_cuts_its_links():
    assert reached("net isolate n1,n2")[1] == {1}
    assert reached("net partition n1,n2")[1] == {1, 2}
    assert reached("net partition n1,n2")[3] == {3, 4, 5}
    assert reached("net cut n1 --peer n3")[3] == {2, 3, 4, 5}
    assert [len(reached("net mute n1")[node]) for node in (1, 2)] == [1, 5]
    assert [len(reached("net deaf n1")[node]) for node in (1, 2)] == [5, 4]
    assert [len(seen) for seen in reached("net bridge n3").values()] == [3, 3, 5, 3, 3]


@pytest.mark.parametrize("size", range(4, 16))
def test_in_a_ring_each_node_reaches_another_majority(size):
    seen = reached("net ring all", tuple(range(1, size + 1))).values()
    assert len(set(map(frozenset, seen))) == size
    assert all(size / 2 < len(one) < size for one in seen)


def test_a_swizzle_cuts_one_node_after_the_other():
    rules = rules_of("net swizzle n1,n2,n3 --for 5s")
    assert [sum(r.is_on(s * 1_000 * MS) for r in rules) for s in range(6)] == [1, 2, 3, 2, 1, 0]


def test_a_rule_ends_without_any_message_and_counts_what_it_hit():
    wire = Wire("net isolate n2 --for 3ms")
    assert wire.send(5) == [3, 4]
    assert wire.rules.hits == {1: 3}


@pytest.mark.parametrize(
    ("line", "left"),
    [
        ("net flap n1 --every 10ms", []),
        ("net cut n1 --messages Vote", [(0, 0), (1, 1)]),
        ("net cut n1 --messages Vote,NodeBeat", []),
        ("net delay n1 --by 7ms", [(7, 0), (8, 1)]),
        ("net jam n1 --for 9ms", [(9, 0), (9, 1)]),
        ("net duplicate n1 --odds 100", [(0, 0), (0, 0), (1, 1), (1, 1)]),
        ("net replay n1 --odds 100 --by 5ms", [(0, 0), (1, 1), (5, 0), (6, 1)]),
        ("net bandwidth n1 --rate 400", [(10, 0), (20, 1)]),
    ],
)
def test_frames_leave_when_the_fault_says(line, left):
    wire = Wire(line)
    wire.send(2)
    assert wire.left == left


def test_random_faults_hit_their_share_and_only_reorder_changes_the_order():
    all_ = list(range(1_000))
    assert 650 < len(Wire("net loss n1 --odds 30").send(1_000)) < 750
    assert Wire("net flap n1 --every 10ms").send(30) == all_[10:20]
    assert Wire("net jitter n1").send(1_000) == all_
    mixed = Wire("net reorder n1").send(1_000)
    assert mixed != sorted(mixed) == all_
    flipped = Wire("net corrupt n1 --odds 100").send(1_000)
    assert {(sent ^ got).bit_count() for sent, got in enumerate(flipped)} == {1}


def test_a_jam_holds_a_bounded_amount_and_delivers_it_when_it_is_healed():
    wire = Wire("net jam n1 --for 1h", "net delay n1")
    assert wire.send(100, body=bytes(HELD_BYTES_MAX // 8)) == []
    wire.links.replace(rules_of("net jam n1 --for 1h"))
    assert wire.send(0) == [], "the end of the delay is not the end of the jam"
    wire.links.replace([])
    assert wire.send(0) == list(range(8))


@pytest.mark.parametrize(
    ("lines", "read"),
    [
        (["clock jump n1 --by 1s"], [1_050, 1_150, 1_300]),
        (["clock jump n2 --by 1s"], [50, 150, 300]),
        (["clock drift n1 --speed 200 --for 100ms"], [100, 250, 400]),
        (["clock strobe n1 --every 100ms"], [0, 100, 300]),
        (["clock drift n1 --speed 0", "clock drift n1 --speed 0"], [0, 0, 0]),
    ],
)
def test_a_clock_never_goes_back_and_keeps_its_offset(lines, read):
    wire = Wire(*lines)
    assert wire.reads(50, 150, 300) == read
    wire.rules.replace([])
    assert wire.reads(310) == [read[-1] + 10]


def test_a_node_remembers_the_strikes_of_a_bounded_number_of_faults():
    wire = Wire()
    for number in range(1, 500):
        wire.rules.replace(rules_of("net isolate n1", number=number))
        wire.send(1, 1)
    assert list(wire.rules.hits) == list(range(499 - COUNTED_MAX, 500))


def test_rules_are_read_as_they_were_written(tmp_path):
    assert read_rules(tmp_path) == []
    rules = [*rules_of("net loss n1 --messages Vote"), *rules_of("clock jump n2")]
    write_rules(tmp_path, rules)
    assert read_rules(tmp_path) == rules
