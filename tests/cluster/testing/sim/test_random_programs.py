"""Each adapter against its real runtime: seeded random programs must give the same results on both.

The programs are in `random_programs/`. Each takes a seed, and replies with the promises of the runtime that it saw
broken, a result that no order of events may change, and a trace of that order.

They use locks, conditions, queues, timers, futures, tasks, streams and channels, in Python, Node.js and WASI.

    scripts/test --long all --full -k random_programs
"""

import json
import os
import subprocess
from pathlib import Path

import pytest

from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from tests.cluster.testing.sim.adapted import interpreter, under_adapter
from tests.support.suites import sized
from tests.support.tools import need

pytestmark = pytest.mark.process
PROGRAMS = Path(__file__).with_name("random_programs")
PROGRAM_MS = 30_000
"""Of virtual time. A program that takes longer has lost a signal, and waits for one of its long timeouts."""
INIT = {"type": "init", "msg_id": 1, "node_id": "n0", "node_ids": ["n0"], "seed": 1}


def line_of(body, src="c0", **more):
    message = {"src": src, "dest": "n0", "body": body, **more}
    return json.dumps(message, separators=(",", ":")).encode() + b"\n"


def request(seed):
    return {"type": "run", "msg_id": 2, "program": seed}


def on_real_time(words, seeds):
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            for seed in seeds:
                process.stdin.write(line_of(request(seed)))
                process.stdin.flush()
                yield json.loads(process.stdout.readline())["body"]
        finally:
            process.kill()


def on_virtual_time(command, seeds):
    with Processes(command) as processes:
        process, now = processes.begin_life(1), 0
        process.step(line_of(INIT, now=now))
        for seed in seeds:
            limit = now + PROGRAM_MS
            replies, done = process.step(line_of(request(seed), now=now))
            while not replies:
                assert (done.wake or limit) < limit, f"seed {seed} stalls: {process.stderr}"
                now = max(int(done.wake), now + 1)
                replies, done = process.step(line_of({"type": "tick"}, "raftdeck", now=now))
            yield json.loads(bytes(replies[0][0].body))


def compare(words, command, seeds):
    real, virtual = list(on_real_time(words, seeds)), list(on_virtual_time(command, seeds))
    for seed, expected, found in zip(seeds, real, virtual, strict=True):
        assert expected["errors"] == [], f"seed {seed} is wrong on real time"
        assert (found["errors"], found["result"]) == ([], expected["result"]), f"seed {seed}"
    return virtual


def compare_and_repeat(words, command, seeds):
    assert compare(words, command, seeds) == list(on_virtual_time(command, seeds))


@pytest.mark.parametrize("name", ["threads.py", "events.cjs"])
def test_a_few_random_programs_behave_as_on_real_time(name):
    compare([interpreter(name), PROGRAMS / name], under_adapter(PROGRAMS / name), range(1, 7))


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", ["threads.py", "events.cjs"])
def test_many_random_programs_behave_as_on_real_time_and_repeat(name):
    words = [interpreter(name), PROGRAMS / name]
    compare_and_repeat(words, under_adapter(PROGRAMS / name), range(sized(100, 500)))


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", ["python3.9", "python3.13", "python3.14"])
def test_random_programs_behave_as_on_real_time_in_other_pythons(name, monkeypatch):
    python, path = need(name), PROGRAMS / "threads.py"
    monkeypatch.setattr("tests.cluster.testing.sim.adapted.interpreter", lambda _: python)
    compare_and_repeat([python, path], under_adapter(path), range(sized(30, 150)))


@pytest.mark.long(30)
@pytest.mark.timeout(900)
def test_random_programs_in_go_behave_under_wasi_as_native_ones_do(tmp_path):
    go = need("go")
    for name, target in (("native", {}), ("node.wasm", {"GOOS": "wasip1", "GOARCH": "wasm"})):
        build = [go, "build", "-buildvcs=false", "-o", tmp_path / name, "."]
        subprocess.run(build, cwd=PROGRAMS / "goroutines", env=os.environ | target, check=True)
    command = adapted(command_for([tmp_path / "node.wasm"], 60), print)
    compare_and_repeat([tmp_path / "native"], command, range(sized(60, 300)))
