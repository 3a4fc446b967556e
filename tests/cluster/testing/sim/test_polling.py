"""Programs that never sleep run on virtual time. Any program has a scratch directory, and shows its last output."""

import os
import tempfile
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from cluster.external.maelstrom.journal import Step
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.adapted import (
    ECHO_JS,
    NODES,
    interpreter,
    run_source,
    short,
    under_adapter,
)
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from wal.common.quantities import MS

pytestmark = pytest.mark.process


def assert_answers_30_ms_late(command, latest_ms=40):
    plan = short("echo", 1)
    plan = replace(plan, traffic=msgspec.structs.replace(plan.traffic, concurrency=1, rate=10))
    with Processes(command) as processes:
        run, again = (run_guest(plan, processes, journal=True) for _ in range(2))
    assert (run.failure, run.unknown, again.digest) == (None, "", run.digest)
    steps = [each for each in run.journal if isinstance(each, Step)]
    asked = [step.at_ns for step in steps if step.cause]
    answered = [sent.at_ns for step in steps for sent in step.sent]
    delays = [(end - start) // MS for start, end in zip(asked, answered, strict=True)]
    assert len(delays) > 3
    assert 26 <= min(delays) <= max(delays) <= latest_ms
    assert run.steps < run.virtual_ns / (2 * MS)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "way"),
    [
        ("polls.py", "select"),
        ("polls.cjs", "immediate"),
        *(("polls.py", way) for way in ("read", "clock", "queue", "asyncio")),
        *(("polls.cjs", way) for way in ("promise", "clock", "read")),
    ],
)
def test_a_polling_loop_lets_time_pass_and_meets_its_deadlines(name, way):
    assert_answers_30_ms_late(under_adapter(NODES / "ordinary" / name, way))


@pytest.mark.long(3)
@pytest.mark.parametrize(("name", "way"), [("polls.py", "select"), ("polls.cjs", "immediate")])
def test_a_polling_loop_is_recognised_once_for_all_lives(name, way):
    command = command_for([interpreter(name), NODES / "ordinary" / name, way], 60)
    command = adapted(command, print)
    assert command.polls
    assert_answers_30_ms_late(command)


@pytest.mark.long(3)
def test_a_loop_that_sleeps_for_no_time_lets_time_pass():
    source = "import time\nend = time.time() + 1\nwhile time.time() < end: time.sleep(0)\nexit(4)"
    assert 990 * MS < run_source("x.py", source).failure.at_ns < 1010 * MS


@pytest.mark.long(1)
def test_many_readings_of_the_clock_take_no_time_in_a_program_that_sleeps():
    source = "import time\nfor _ in range(90_000): time.time()\nraise SystemExit(4)"
    assert run_source("x.py", source).failure.at_ns == 0


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("x.py", "print('no log', end='')"),
        ("x.py", "import os\nprint('no log')\nos._exit(0)"),
        ("x.py", "print('no log')\n1 / 0"),
        ("x.js", "console.log('no log'); process.exit()"),
        ("x.js", "console.log('no log'); throw 1"),
    ],
)
def test_a_program_that_ends_shows_its_last_output(name, source):
    failure = run_source(name, source).failure
    assert failure.kind == "no crash"
    assert "its last output on stdout: 'no log'\n" in failure.text
    assert "unsent" not in failure.text


@pytest.mark.long(1)
def test_temporary_files_last_for_one_run_and_count_as_no_storage(tmp_path, monkeypatch):
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr(tempfile, "tempdir", None)
    log = "require('fs').writeFileSync(require('os').tmpdir() + '/log', '', { flag: 'wx' });"
    Path("x.js").write_text(log + ECHO_JS)
    with Processes(under_adapter("x.js")) as processes:
        runs = [run_guest(short("echo"), processes) for _ in range(2)]
    assert [(run.failure, run.resets) for run in runs] == [(None, 0), (None, 2)]
    assert os.listdir(temporary) == []


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "source"),
    [
        (
            "x.py",
            "import time\nend = time.time() + 0.01\nwhile time.time() < end: sum(range(10_000))\nexit(4)",
        ),
        (
            "x.js",
            (
                "const end = Date.now() + 10, turn = () => { Buffer.alloc(1e5).toString('hex');"
                " Date.now() < end ? setImmediate(turn) : process.exit(4) }; turn()"
            ),
        ),
    ],
    ids=["Python", "Node.js"],
)
def test_a_polling_loop_with_much_work_in_each_turn_is_no_hang(name, source):
    failure = run_source(name, source, timeout_s=10).failure
    assert "exited with code 4" in failure.text


@pytest.mark.long(3)
def test_a_loop_that_sends_in_each_turn_is_told_so():
    source = """import json
while True:
    sum(range(20_000))
    print(json.dumps({"src": "n0", "dest": "n0", "body": {"type": "beat"}}), flush=True)"""
    assert (
        "a loop that sends in each iteration"
        in run_source("x.py", source, timeout_s=5).failure.text
    )


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("x.py", "for _ in range(200): print('%s', flush=True)\nwhile True: pass"),
        ("x.cjs", "for (let n = 0; n < 200; n++) console.log('%s');\nfor (;;);"),
    ],
    ids=["python", "node"],
)
def test_a_slow_loop_has_its_messages_counted(name, source):
    beat = '{"src": "n0", "dest": "n0", "body": {"type": "beat"}}'
    assert "messages in it" in run_source(name, source % beat, timeout_s=5).failure.text
