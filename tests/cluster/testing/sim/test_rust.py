"""Unchanged programs in Rust under the native adapter. The first build downloads their crates."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from cluster.common.exits import Exit
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.guests.processes import Processes
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.adapted import NODES
from tests.cluster.testing.sim.directories import directory_and_cache  # noqa: F401
from tests.cluster.testing.sim.native import run_alone, under_adapter
from tests.support.commands import call_raftdeck
from tests.support.suites import sized
from tests.support.tools import need

pytestmark = [
    pytest.mark.process,
    pytest.mark.long(100),
    pytest.mark.timeout(3600),
    pytest.mark.x86_64,
]
RAFTS = ["threads_raft", "tokio_raft", "tokio_raft current-thread"]
ENVIRONMENT = dict(os.environ)
"""With cargo's caches in their usual places."""


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """Return a function from a program's name and arguments to its command line."""
    place = shutil.copytree(NODES / "rust", tmp_path_factory.mktemp("rust") / "nodes")
    target = Path(ENVIRONMENT.get("CARGO_TARGET_DIR", place / "target")).absolute()
    command = [need("cargo"), "build", "-q", f"--target-dir={target}"]
    subprocess.run(command, cwd=place, env=ENVIRONMENT, check=True)
    return lambda line: (str(target / "debug" / line.split()[0]), *line.split()[1:])


def campaign(words, *flags):
    return call_raftdeck("sim", "run", "--seeds=200", *flags, "--bin", words[0], "--", *words[1:])


@pytest.mark.parametrize("runtime", ["threads", "multi-thread", "current-thread"])
def test_random_programs_give_the_results_of_real_time_and_repeat_their_traces(built, runtime):
    words = built(f"tangle {runtime} 1 200")
    output = subprocess.run(words, input=b"", capture_output=True, check=True).stdout
    real = [json.loads(line)["body"] for line in output.splitlines()]
    first, other, again = (run_alone(under_adapter(*words), seed)[0] for seed in (1, 2, 1))
    assert len(real) == 200
    for run in (first, other):
        assert [body["result"] for body in run] == [body["result"] for body in real]
        assert max(body["late_us"] for body in run) < 3000  # tokio rounds up twice
    assert again == first
    assert [body["trace"] for body in other] != [body["trace"] for body in first]


@pytest.mark.parametrize("raft", RAFTS)
def test_a_raft_passes_a_campaign(built, raft):
    answer = campaign(built(raft), "--clock-drift=20", f"--seeds={sized(20, 200)}")
    assert answer.returncode == Exit.HELD, answer
    assert "deterministic" not in answer.stderr.replace("that the program is deterministic", "")


@pytest.mark.parametrize("raft", RAFTS)
def test_a_raft_replays_exactly_in_new_processes_and_another_environment(built, raft, monkeypatch):
    profile = GuestProfile(under_adapter(*built(raft)), (raft,), clock_drift=20)
    plans = [profile.plan(seed) for seed in range(1, 9)]
    with Processes(profile.command) as processes:
        digests = [run_guest(plan, processes).digest for plan in plans]
    monkeypatch.setenv("PADDING", "x" * 50_000)
    assert [profile.run_fresh(plan).digest for plan in plans] == digests


@pytest.mark.parametrize(
    ("raft", "nemesis", "words"),
    [
        ("threads_raft no-sync", "powercut", "forgot a vote"),
        ("threads_raft forgets-its-vote", "kill", "forgot a vote"),
        ("threads_raft reads-locally", "partition", "stale read"),
        ("tokio_raft commits-alone", "partition", "stale read"),
    ],
)
def test_a_planted_mistake_is_found(built, raft, nemesis, words):
    flags = "--no-shrink", "--nodes=3", "--clock-drift=20", f"--nemesis={nemesis}"
    answer = campaign(built(raft), "--fail-fast", *flags)
    assert answer.returncode == Exit.FAILED, answer
    assert words in answer.stderr


@pytest.mark.parametrize("raft", RAFTS[:2])
def test_the_same_raft_passes_on_real_time(built, raft):
    flags = "-w", "lin-kv", "--nodes=3", "--time-limit=5", "--rate=20"
    answer = call_raftdeck("test", *flags, "--bin", *built(raft))
    assert answer.returncode == Exit.HELD, answer
