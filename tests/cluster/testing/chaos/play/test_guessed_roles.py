"""A role that was inferred from messages aims a fault, but meets no expectation and is no evidence."""

from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import AimedStep, Scenario, Step
from tests.support.frames import frame_of, node_frame


def led_by_n2(*, is_inferred):
    parts = (node_frame(n, role="leader" if n == 2 else "follower", leader=2) for n in (1, 2, 3))
    return frame_of(
        *(replace(x, snapshot=replace(x.snapshot, is_inferred=is_inferred)) for x in parts)
    )


def play(step, frame, act=None):
    """Return the problem of a step. Each look at the clock takes a second."""
    system = SimpleNamespace(frame=lambda: frame, act=act)
    player, problems = Player(system, Evidence(Scenario("t"), 1), count().__next__), []

    def playing():
        problems.append((yield from player.play_step(step, 1)))

    list(playing())
    return problems[0]


@pytest.mark.parametrize("what", ["leader=1", "leader not n1"])
def test_only_a_reported_leader_meets_an_expectation(what):
    assert play(Step(expect=parse_expectation(what)), led_by_n2(is_inferred=False)) is None
    assert play(Step(expect=parse_expectation(what)), led_by_n2(is_inferred=True)) is not None


def test_only_reported_terms_are_kept_for_the_judges():
    evidence = Evidence(Scenario("t"), 1)
    assert evidence.sample(led_by_n2(is_inferred=False)).terms
    assert not evidence.sample(led_by_n2(is_inferred=True)).terms


def test_an_inferred_leader_is_the_aim_of_a_fault():
    selectors = []

    def act(_, selector, **__):
        selectors.append(selector)
        return SimpleNamespace(nodes=[2], fault=0)

    play(AimedStep(do=parse_command("node kill n1")), led_by_n2(is_inferred=True), act)
    assert selectors == ["n2"]
