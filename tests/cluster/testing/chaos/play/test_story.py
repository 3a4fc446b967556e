"""The steps of a story, without processes."""

from types import SimpleNamespace
from typing import Any

import pytest

from cluster.client.types import ClientError
from cluster.common.exits import CommandError, Exit, OperationFailedError
from cluster.emulator.faults.result import ActionResult
from cluster.testing.chaos.play.story import FAULT_S, Stage
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Step
from dashboard.course import raft_experiments
from dashboard.course.scripted import LabStage


class FakeCluster:
    """Refuses its first command, as during an election, and acknowledges every write."""

    def __init__(self):
        self.commands = []

    def act(self, verb, selector, *, seed, **options):
        self.commands.append((verb, selector, options))
        if len(self.commands) == 1:
            raise OperationFailedError("no node leads group 0 at present")
        return ActionResult(verb, selector, (2,), {"n2": "frozen"})

    def add_nodes(self, count, *, learner, region):
        return (6,)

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


def test_a_step_prints_its_command_once_and_then_its_victim(stage, capsys):
    stage.tell = stage.show
    stage.step(do="node pause leader", name="old")
    stage.step(do="net partition old --peer old --for 2s")
    stage.step(do="net isolate old")
    stage.step(do="node add")
    assert capsys.readouterr().out.splitlines() == [
        "  $ raftdeck node pause leader",
        "  pause: n2 frozen",
        "  $ raftdeck net partition n2 --peer n2 --for 2s",
        "  net-partition: set on n2",
        "  $ raftdeck net isolate n2 --for 600s",
        "  net-isolate: set on n2",
        "  $ raftdeck node add",
        "  added n6",
    ]


def test_a_write_prints_a_command_that_a_shell_accepts(stage, capsys):
    stage.tell = stage.show
    stage.write(key="colour", value="dark red " * 9)
    command, result = capsys.readouterr().out.splitlines()
    assert command == f"  $ raftdeck kv put colour '{'dark red ' * 9}'"
    assert result.startswith("  a write was acknowledged after")


def test_a_long_note_is_wrapped_and_its_directory_does_not_look_like_a_node(stage, capsys):
    stage.show("word " * 20 + "remove /tmp/data/n3")
    lines = capsys.readouterr().out.splitlines()
    assert max(map(len, lines)) <= 80
    assert lines[-1].endswith("remove .../n3")


def test_a_request_without_an_answer_is_not_called_refused(stage, capsys):
    class NoAnswerError(ClientError):
        timed_out = True

    with stage.refused():
        raise NoAnswerError("not answered within 1 s")
    assert capsys.readouterr().out == "  timeout: not answered within 1 s\n"


@pytest.mark.parametrize(
    ("keys", "text", "code"),
    [
        ({"do": "node kill old"}, "no earlier step has this name", Exit.USAGE),
        ({"expect": "write"}, "there is no 'write'", Exit.USAGE),
        ({"do": "status --watch"}, "a step has only these forms", Exit.USAGE),
        ({"do": "status --wait helthy=all"}, "healthy", Exit.USAGE),
        ({"do": "status --wait up=1 --timeout soon"}, "status --timeout", Exit.USAGE),
        ({"do": "kv del a"}, "use stage.client", Exit.USAGE),
        ({"do": "kv get a --mode quick"}, "quick", Exit.USAGE),
        ({"do": "kv get a --timeout"}, "kv get a --timeout", Exit.USAGE),
        ({"do": "kv get a --mode=quick"}, "linearizable", Exit.USAGE),
        ({"do": "kv put a b", "optional": True}, "only a fault", Exit.USAGE),
        ({"within_s": -1}, "within_s", Exit.USAGE),
        ({"expect": "no writes", "hint": "Look."}, "none was expected; Look.", Exit.FAILED),
        ({"expect": "no writes"}, "none was expected", Exit.FAILED),
    ],
)
def test_a_step_that_fails_ends_the_story(stage, keys, text, code):
    with pytest.raises(CommandError, match=text) as raised:
        stage.step(**keys)
    assert raised.value.exit_code == code


def test_a_node_that_a_lesson_kills_stays_down_however_long_the_class_talks(monkeypatch, capsys):
    fake = FakeCluster()
    lab: Any = SimpleNamespace(cluster=fake, client=fake, check_interrupt=lambda: None)
    lab.stage = LabStage(lab)
    monkeypatch.setattr(
        raft_experiments, "part_of", lambda *_: [Step(do=parse_command("node kill n1"))]
    )
    list(raft_experiments.scenario(lab, "figure-8", "(b)"))
    assert fake.commands[-1] == ("kill", "n1", {})
    assert not capsys.readouterr().out, "a printed command would damage the slide"
