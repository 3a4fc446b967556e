"""Which runs an exploration makes, and which verdict they earn. A function stands in for the test."""

import pytest

from cluster.common.files.requests import Request
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.explore.attempt import Attempt, Effect
from cluster.testing.explore.exploration import Exploration, schedule_for
from cluster.testing.explore.plan import Observed, Plan, Trial
from cluster.testing.explore.schedule import Replay, Search
from cluster.testing.explore.verdict import Results

PUT = Request(1, 50_000, "Put", 0.0, ((b"a", b"a\0"),), "write", outcome="ok")
GIVEN = Trial("", parse_fault("client fail all Put --nth 1"))


def explore(schedule, failure=lambda *_: None, effect=lambda _: Effect.STRUCK, runs_max=1_000):
    """`failure` gets the number of the run, and the name of its fault."""
    attempts, upcoming = [], [GIVEN if isinstance(schedule, Replay) else None]
    while upcoming and len(attempts) < runs_max:
        trial = upcoming[0]
        attempt = Attempt(trial, observed=Observed([], [PUT, PUT]), repeat="run --password hunter2")
        attempt.effect = effect(trial) if trial else Effect.NO_FAULT
        attempt.failure = failure(len(attempts), trial and trial.name)
        attempts.append(attempt)
        upcoming = schedule.upcoming(attempts, 0.0)
    is_replay = isinstance(schedule, Replay)
    return Results(attempts, schedule.plan or Plan(), [], 600, is_replay, bool(upcoming))


def test_a_pass_says_what_it_has_left_out():
    finding = explore(Search()).finding()
    assert finding.verdict == "pass"
    assert finding.reason.endswith(
        "17 of 17 faults; left out 1 more at polls and repetitions; the program itself was never crashed"
    )


def test_one_fault_that_the_time_did_not_allow_makes_the_verdict_unknown():
    finding = explore(Search(), runs_max=2 + 16).finding()
    assert finding.verdict == "unknown"
    assert "600 s ended before 1 " in finding.reason


def test_a_repeated_write_that_never_comes_is_awaited_three_times_and_then_missed():
    def effect(trial):
        is_missed = (trial.name, trial.command.options["nth"]) == ("reset", 2)
        return Effect.MISSED if is_missed else Effect.STRUCK

    results = explore(Search(), effect=effect)
    assert len(results.attempts) == 2 + 16 + 3
    assert results.finding().verdict == "unknown"
    assert "not tried: the second Put on `a`" in results.finding().reason


@pytest.mark.parametrize(
    ("failing_runs", "words"),
    [
        ({1, 2}, "fails in 2 of 4 runs without a fault of explore, so it depends on timing"),
        (range(1, 99), "does it keep state between runs?"),
        (range(5, 99), "in all since the first of them"),
        ({0}, "fails without a fault of explore"),
    ],
)
def test_a_race_is_told_from_state_between_runs(failing_runs, words):
    results = explore(
        Search(), lambda run, _: "wrong" if run in failing_runs else None, lambda _: Effect.MISSED
    )
    assert words in results.finding().reason


def test_a_fault_that_raftdeck_cannot_inject_leaves_no_pass():
    results = explore(
        Search(), effect=lambda x: Effect.NOT_INJECTED if x.name == "kill" else Effect.STRUCK
    )
    assert results.finding().verdict == "unknown"
    assert results.finding().reason.endswith("raftdeck could not inject it")


def test_the_first_failure_ends_the_search():
    results = explore(Search(), lambda _, name: "twice" if name == "fail-after" else None)
    assert len(results.attempts) == 4
    assert results.record().untried[0].endswith("another run failed first")


def test_a_search_that_keeps_going_groups_the_failures_by_cause():
    causes = {"fail-after": "booked twice", "reset": "booked twice", "kill": "gave up"}
    results = explore(Search(keeps_going=True), lambda _, name: causes.get(name))
    record = results.record()
    assert (len(record.tried), record.untried) == (17, [])
    assert {x: len(y) for x, y in record.causes.items()} == {"booked twice": 4, "gave up": 2}
    assert [x.failure for x in results.failures()] == ["booked twice", "gave up"]
    assert "6 faults fail the test, by cause:" in results.finding().lines
    assert "hunter2" not in str(results.finding().lines)


def test_the_fault_that_failed_last_time_comes_first():
    suspect = "the leader dies just before the first Put on `a`"
    assert explore(Search(suspect=suspect)).attempts[2].trial.name == "kill"


@pytest.mark.parametrize(
    ("failing_runs", "words"),
    [({7}, "1 of 10 runs"), ({0, 1, 2}, "3 of 3 runs"), ({1, 3, 5, 7}, "3 of 6 runs")],
)
def test_a_replay_says_how_often_it_has_failed(failing_runs, words):
    finding = explore(
        Replay(GIVEN), lambda run, _: "race" if run in failing_runs else None
    ).finding()
    assert (finding.verdict, finding.lines[-1]) == ("fail", f"it failed in {words}")


def test_a_replay_whose_fault_never_strikes_is_unknown():
    assert explore(Replay(GIVEN), effect=lambda _: Effect.MISSED).finding().verdict == "unknown"


@pytest.mark.parametrize(("event", "seconds"), [("kill", 180), ("move-leader", 480)])
def test_a_client_may_wait_for_its_next_metadata_after_a_leader_has_moved(event, seconds):
    replay = schedule_for(f"client before all ListOffsets {event} --nth 1")
    assert Exploration(replay, print, "--fault").hang_s == seconds


@pytest.mark.parametrize(
    ("keeps_going", "reason"), [(True, "the time was over"), (False, "another run failed first")]
)
def test_a_fault_that_was_not_tried_has_the_true_reason(keeps_going, reason):
    search = Search(keeps_going=keeps_going)
    results = explore(search, lambda number, _: "lost" if number == 3 else None, runs_max=6)
    assert {text.rpartition(": ")[2] for text in results.record().untried} == {reason}
