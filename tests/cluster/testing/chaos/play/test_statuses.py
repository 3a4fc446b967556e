"""What the steps conclude from statuses, and where drawn faults strike."""

from itertools import count
from typing import get_args

import pytest

from cluster.common.names import NUMBERED
from cluster.common.scenario_terms import NemesisKind
from cluster.emulator.status.guests import GuestReport, StatusChange
from cluster.external.maelstrom.rules import Claim
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.nemesis import aimed
from cluster.testing.chaos.scenario.script import AimedStep, Nemesis, Scenario
from cluster.testing.kinds.program.catching_up import catch_up
from cluster.testing.kinds.program.directed import _new_leader


@pytest.mark.parametrize(
    ("commit_at", "is_behind"),
    [(lambda _: 3, True), (lambda s: s // 10, False), (lambda _: None, False)],
    ids=["stuck", "slow", "not reported"],
)
def test_only_a_follower_without_progress_fails_to_catch_up(commit_at, is_behind):
    now = count().__next__

    def report():
        follower = Claim(2, 1, 0, "follower", 1, commit=commit_at(now()))
        return GuestReport(latest=(follower,), led_commit=50)

    def wait():
        yield (yield from catch_up(report, [2], NUMBERED, now))

    assert any(wait()) == is_behind


@pytest.mark.parametrize(
    ("role", "term", "leader", "text"),
    [
        ("leader", 5, 2, "n2 leads in term 5"),
        ("follower", 5, 1, "n2 follows n1 in term 5"),
        ("follower", 5, None, ""),
        ("follower", 6, 1, ""),
    ],
)
def test_a_lone_candidate_neither_wins_nor_follows(role, term, leader, text):
    before = [StatusChange(1, 0, "leader", 3), StatusChange(2, 0, "candidate", 5)]
    found, _ = _new_leader([*before, StatusChange(2, 0, role, term, leader=leader)], 2, NUMBERED)
    assert found.partition(",")[0] == text


@pytest.mark.parametrize("kind", get_args(NemesisKind))
def test_each_nemesis_draws_valid_steps_and_aims_most_of_them(kind):
    scenario = Scenario("", seconds=30, nemesis=Nemesis((kind,), 1))
    steps = scenario.steps_of(1)
    for step in steps:
        check_step(step, ())
    assert len(steps) / 2 < sum(isinstance(step, AimedStep) for step in steps) < len(steps)
    assert scenario.needs_power_loss == (kind == "powercut")


def test_an_aimed_fault_keeps_its_size():
    drawn = ["n1", "n1,n2", "n1,n3", "all"]
    assert [aimed(one, "n3") for one in drawn] == ["n3", "n3,n2", "n1,n3", "all"]
