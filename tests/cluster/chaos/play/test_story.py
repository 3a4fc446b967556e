"""The steps of a story, without processes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from cluster.chaos.play.story import FAULT_S, Stage
from cluster.chaos.scenario.script import Step
from cluster.faults.actions import ActionResult
from cluster.system.exits import CommandError, Exit, OperationFailedError
from dashboard.course import raft_experiments


class FakeCluster:
    """Refuses its first command, as during an election, and acknowledges every write."""

    def __init__(self):
        self.commands = []

    def act(self, verb, selector, *, seed, **options):
        self.commands.append((verb, selector, options))
        if len(self.commands) == 1:
            raise OperationFailedError("no node leads group 0 at present")
        return ActionResult(verb, selector, (2,), {})

    def put(self, key, value, timeout):
        pass


@pytest.fixture
def stage():
    fake: Any = FakeCluster()
    return Stage(fake, fake, waits=False)


def test_a_step_is_retried_names_its_nodes_and_ends_its_fault(stage, capsys):
    stage.step(do="node pause leader", name="old", expect="writes")
    stage.step(do="node resume old")
    pause = ("pause", "leader", {"for_ms": FAULT_S * 1000})
    assert stage.cluster.commands == [pause, pause, ("resume", "n2", {})]
    assert capsys.readouterr().out.startswith("  a write was acknowledged after")


@pytest.mark.parametrize(
    ("keys", "text", "code"),
    [
        ({"do": "node kill old"}, "no earlier step has this name", Exit.USAGE),
        ({"expect": "write"}, "there is no 'write'", Exit.USAGE),
        ({"expect": "no writes"}, "none was expected", Exit.FAILED),
    ],
)
def test_a_step_that_fails_ends_the_story(stage, keys, text, code):
    with pytest.raises(CommandError, match=text) as raised:
        stage.step(**keys)
    assert raised.value.exit_code == code


def test_a_node_that_a_lesson_kills_stays_down_however_long_the_class_talks(monkeypatch):
    fake = FakeCluster()
    lab: Any = SimpleNamespace(cluster=fake, client=fake, check_interrupt=lambda: None)
    monkeypatch.setattr(raft_experiments, "part_of", lambda *_: [Step(do="node kill n1")])
    list(raft_experiments.scenario(lab, "figure-8", "(b)"))
    assert fake.commands[-1] == ("kill", "n1", {})
