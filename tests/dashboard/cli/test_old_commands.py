"""The command lines of earlier releases call today's verbs."""

import pytest

from cluster.system.exits import CommandError, Exit
from dashboard.cli.learn import lesson, recordings
from dashboard.cli.testing.sim import sim
from tests.support.commands import call_raftdeck


@pytest.fixture
def ran(monkeypatch):
    """The verbs and the lessons that would have run."""
    calls = []
    for name, verb in sim.commands.items():
        monkeypatch.setattr(
            verb, "callback", lambda name=name, **given: calls.append((name, given))
        )
    monkeypatch.setattr(lesson, "_take", lambda taken, *_: calls.append(taken.name))
    monkeypatch.setattr(recordings.replay, "callback", lambda **given: calls.append(given))
    return calls


@pytest.mark.parametrize(
    ("old", "today"),
    [
        ("sim", ["sim run"]),
        ("--config sim sim --seeds 2k --json", ["sim run --seeds 2000 --json"]),
        (
            "sim --seed 3 --out o --no-shrink --jobs 2",
            ["sim run --seed 3 --out o --no-shrink --jobs 2"],
        ),
        ("sim --seed -1 --seeds 2 --trace", ["sim replay -- -1", "sim replay 0"]),
        ("sim --trace --without 2,5", ["sim replay --without 2,5 1"]),
        ("sim --schedule 7 --trace", ["sim replay ./7"]),
        ("sim --seed 4 --record r", ["sim watch --record r 4"]),
        ("sim --seed 4 --watch", ["sim watch 4"]),
        ("sim --real d --profile soak", ["sim real --profile soak 1 d"]),
        ("sim --corpus c --minimise", ["sim minimise c"]),
        ("sim --without 2", []),
        ("sim --seeds many", []),
        ("sim --seeds 0", []),
        ("sim --seed x", []),
        ("replay --plain deck", ["replay deck"]),
        ("lesson --step 6 --only --auto", ["lesson group-commit --auto"]),
        ("lesson --step 11", ["lesson page-cache", "lesson all-together"]),
        ("lesson raft --step 11", []),
    ],
)
def test_an_old_command_line_does_what_todays_does(ran, old, today):
    assert call_raftdeck(*old.split()).returncode == (0 if today else 2)
    assert len(ran) == len(today)
    for line in today:
        call_raftdeck(*line.split())
    assert ran[: len(today)] == ran[len(today) :]


def test_every_step_of_the_workshop_has_a_lesson_and_runs_after_a_failure(monkeypatch):
    def fail(taken, *_):
        raise CommandError(Exit.FAILED, taken.name)

    monkeypatch.setattr(lesson, "_take", fail)
    code, _, err = call_raftdeck("lesson", "--step", "1")
    assert (code, len(set(err.splitlines()))) == (Exit.FAILED, 10)
