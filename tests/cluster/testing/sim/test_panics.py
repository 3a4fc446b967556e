"""An error that ends only a thread or a task is shown, whatever the verdict."""

import pytest

from cluster.external.maelstrom.journal import Step
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.sim.guests.outcome import GuestFailure, GuestOutcome
from cluster.testing.sim.guests.story import short_story
from tests.cluster.testing.sim.adapted import run_source, short

LOSES_TASK = """
import asyncio, json, sys
async def divide(): 1 / 0
async def spawn(): asyncio.create_task(divide()); await asyncio.sleep(0.001)
for count, message in enumerate(map(json.loads, sys.stdin)):
    body = message["body"]
    body.update(type=body["type"] + "_ok", in_reply_to=body.pop("msg_id"))
    if count == 3:
        asyncio.run(spawn())
    if count < %d:
        print(json.dumps({"src": message["dest"], "dest": message["src"], "body": body}), flush=True)
"""
REPORTS = {
    "Rust": "thread 'w' (77) panicked at place:3:\nreason\nnote: noise",
    "older Rust": "thread 'w' panicked at 'reason', place:3\nnote: noise",
    "Java": 'Exception in thread "w" reason\n\tat place\n\tat noise',
    "Python": "Exception in thread w:\nTraceback (…):\n  File noise\n    f()\n  File place\n    g()\nreason",
}


@pytest.mark.parametrize("language", REPORTS)
def test_a_story_quotes_the_place_and_the_reason_once(language):
    steps = [
        Step(x, 1, 1, None, b"", stderr=f"noise\n{REPORTS[language]}\nnoise\n") for x in range(5)
    ]
    run = GuestOutcome(
        failure=GuestFailure(Finding("progress", Verdict.FAIL, ""), 5), journal=steps
    )
    story = "\n".join(short_story(short("echo"), run))
    assert [story.count(x) for x in ("place", "reason", "noise")] == [1, 1, 0], story


@pytest.mark.process
@pytest.mark.long(3)
def test_the_error_of_a_task_explains_an_unknown_run_and_is_a_warning_in_a_pass(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    silent, alive = (run_source("task.py", LOSES_TASK % answers) for answers in (3, 10**6))
    assert silent.unknown.endswith("line 3, in divide\n  ZeroDivisionError: division by zero")
    assert "--settle" not in silent.unknown
    assert (alive.failure, alive.unknown) == (None, "")
    assert "ZeroDivisionError" in "".join(alive.warnings)
