"""Held and slow messages, from a command to the frames that leave."""

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.logs import parse_logs
from cluster.emulator.status.message_log import MessageLog
from cluster.emulator.supervisor.inject.by_hand import Held, matching
from node.tracing.messages import Report
from node.transport.held import HELD_MAX, Label
from tests.cluster.emulator.faults.wire import Wire, rules_of
from wal.common.quantities import MS


def numbers(wire):
    return [label.number for label, _ in wire.links.held()]


def test_held_messages_leave_only_by_hand_and_the_rest_in_order_at_the_release():
    wire = Wire("net hold all")
    assert wire.send(4, 10) == []
    _, second, third, _ = numbers(wire)
    for verb, number in (("copy", third), ("deliver", third), ("drop", second)):
        assert wire.links.by_hand(verb, number) == ""
    assert wire.links.by_hand("deliver", second) == "it is no longer held"
    assert wire.left == [(9, 2)]
    wire.links.replace([])
    assert [frame for _, frame in wire.left] == [2, 0, 3, 2]
    states = [note.state for note in wire.links.message_trace.take_all() if note.number == second]
    assert (states, wire.rules.hits) == (["held", "dropped"], {1: 5})


def test_a_hold_ends_by_itself():
    wire = Wire("net hold n1 --for 20ms")
    wire.send(1, 20)
    assert wire.links.next_ns == 20 * MS
    wire.ms = 20
    wire.links.follow_hold()
    assert wire.left == [(20, 0)]


def test_a_delivered_message_does_not_cross_a_cut():
    wire = Wire("net hold all", "net isolate n2")
    wire.send(1, 1)
    wire.links.by_hand("deliver", *numbers(wire))
    assert (wire.left, numbers(wire), wire.rules.hits) == ([], [], {1: 1, 2: 1})


def test_the_number_of_held_messages_is_bounded():
    wire = Wire("net hold all")
    wire.send(HELD_MAX + 1, HELD_MAX + 1)
    assert len(numbers(wire)) == HELD_MAX
    assert wire.links.message_trace.take_all()[-1].state == "dropped"
    assert "too many" in wire.links.by_hand("copy", numbers(wire)[0])


def test_a_slow_message_keeps_its_time_when_rules_change_and_is_caught_by_a_hold():
    wire = Wire()
    wire.links.slow_down(500 * MS)
    wire.send(2, 2)
    wire.links.replace(rules_of("net isolate n3"))
    wire.send(0, 501)
    wire.links.replace(rules_of("net hold all"))
    assert (wire.left, len(numbers(wire))) == ([(500, 0)], 1)


def test_a_description_selects_messages_oldest_first():
    late, early, other = (
        Held(sender, Label(number, to, kind, sent_ns, 0), True)
        for sender, number, to, kind, sent_ns in (
            (1, 7, 3, "Vote", 20), (2, 8, 3, "Vote", 10), (1, 8, 2, "Append", 30)
        )
    )  # fmt: skip
    held = [late, early, other]
    assert matching(held, (1, 2), {"to": "n3"}) == [early, late]
    assert matching(held, (1,), {"messages": "Vote,PreVote"}) == [late]
    assert matching(held, (1,), {"message_id": 8}) == [other]


@pytest.mark.parametrize("text", ["logs ", "logs n1 1 2", "logs n1: 1 | 2 |", "logs n1: a"])
def test_a_malformed_expectation_of_logs_is_refused(text):
    with pytest.raises(UsageError, match="as in: logs n1"):
        parse_logs(text)


@pytest.mark.parametrize(
    ("line", "times"),
    [("net delay n1 --by 20ms", [20]), ("net replay n1 --odds 100 --by 9ms", [0, 9])],
)
def test_a_delivered_message_is_not_held_again_after_a_fault_has_delayed_it(line, times):
    wire = Wire("net hold all", line)
    wire.send(1, 1)
    wire.links.by_hand("deliver", *numbers(wire))
    wire.send(0, 1000)
    assert ([ms for ms, _ in wire.left], numbers(wire)) == (times, [])


@pytest.mark.parametrize(
    ("line", "fate"),
    [
        ("net isolate n3", "under way"),
        ("net isolate n2", "dropped: other"),
        ("net delay n1", "delayed, under way: other"),
    ],
)
def test_the_record_names_a_hold_only_while_it_holds_the_message(line, fate):
    wire, log = Wire("net hold all", line), MessageLog({1: "hold", 2: "other"}.__getitem__)

    def fates():
        log.take(1, Report(1, 0, wire.links.message_trace.take_all()))
        return [record.fate_text for record in log.since(0)[0]]

    wire.send(1, 1)
    assert fates() == ["held: hold"]
    wire.links.by_hand("deliver", *numbers(wire))
    assert fates() == [fate]
