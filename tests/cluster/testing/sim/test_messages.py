"""The record of a seed has exactly the messages that its nodes sent and received."""

import json
from collections import Counter

import pytest

from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.messages import gap_at
from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.checks.coverage import Coverage
from cluster.testing.sim.record import record_run
from cluster.testing.sim.world.noting import NotingWorld
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.world import World
from dashboard.cli.learn import messages
from dashboard.cli.main import main


class Tapped(World):
    """A world without rings, which counts what passes its ports."""

    def __init__(self, plan):
        self.sent, self.received = Counter(), Counter()
        super().__init__(plan, coverage=Coverage())

    def sending(self, message):
        super().sending(message)
        self.sent[of_message(message, self.heap.now)] += 1

    def turned(self, node, messages, requests):
        super().turned(node, messages, requests)
        self.received.update(of_message(message, self.heap.now) for message in messages)


def of_message(m, at_ns):
    return at_ns // 1000, f"n{m.sender}", f"n{m.to}", type(m).__name__, m.group, m.term


def of_record(r, at_us):
    return at_us, r.sender, r.receiver, r.kind, r.group or 0, r.fields.get("term", 0)


def compare(plan):
    truth = Tapped(plan)
    expected = outcome_of(truth)
    world = NotingWorld(plan, coverage=Coverage())
    outcome = outcome_of(world)
    records, _ = world.messages.since(0, None)
    assert not [record for record in records if record.kind == "gap"]
    assert outcome == expected
    assert not isinstance(outcome, SeedFailure)
    messages = [record for record in records if record.receiver]
    assert Counter(of_record(r, r.at_us) for r in messages if not r.duplicate) == truth.sent
    arrived = [record for record in messages if record.fate == "delivered"]
    assert Counter(of_record(r, r.received_us) for r in arrived) == truth.received
    replies = [r for r in messages if "granted" in r.fields or r.fields.get("ok") is False]
    assert all(reply.reason for reply in replies)
    return messages


@pytest.mark.long(10)
def test_a_seed_is_recorded_message_by_message_and_its_result_does_not_change():
    messages = compare(draw_plan(18, "swarm"))
    assert {record.group for record in messages} >= {0, 1}
    assert {record.fate for record in messages} >= {"delivered", "dropped", "lost"}
    assert any(record.duplicate for record in messages)


@pytest.mark.long(3)
@pytest.mark.parametrize("profile", ["lite", "swarm", "dlog"])
@pytest.mark.parametrize("seed", range(4))
def test_so_are_other_seeds(seed, profile):
    compare(draw_plan(seed, profile))


@pytest.mark.long(3)
def test_the_command_prints_the_same_for_a_seed_and_for_its_recording(tmp_path, capsys):
    record_run(draw_plan(196), tmp_path)
    with Recording.open(tmp_path) as recording:
        votes = [r for r in recording.messages() if r.kind in ("Vote", "VoteReply")]
    printed = []
    for source in (["--seed", "196"], ["--replay", str(tmp_path)]):
        assert main(["messages", *source, "--kind", "vote", "--json"]) == 0
        printed.append([json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert (
        printed[0] == printed[1] == [{"schema": "raftdeck.message/1"} | r.encode() for r in votes]
    )
    assert votes


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("--kind votes", "choose from: prevote"),
        ("--node leader", "such as n2"),
        ("--seed 1 --follow", "cannot be used together"),
        ("--seed 1 --profile x", "is unknown"),
    ],
)
def test_the_command_refuses_what_it_cannot_do(words, error, capsys, home):
    assert main(["messages", *words.split()]) == 2
    assert error in capsys.readouterr().err


def test_a_gap_is_no_match_for_a_filter(monkeypatch, capsys, home):
    monkeypatch.setattr(messages, "_batches", lambda _: [[gap_at(1, "n3 was killed")]])
    assert main(["messages", "--node", "n9"]) == 0
    assert "no such message is recorded" in capsys.readouterr().err
