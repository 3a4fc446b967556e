"""The same seed is the same story, to the byte, whatever Python's hash seed is."""

import os
import subprocess
import sys

import pytest

from cluster.testing.sim.campaigns.campaign import run_seed
from tests.cluster.testing.sim.traces import trace_of
from tests.support.suites import first_by_default, sized


@pytest.mark.parametrize("seed", first_by_default([1, 2, 17]))
def test_the_same_seed_gives_the_same_trace(seed: int) -> None:
    outcome, text = trace_of(seed)
    again, repeated = trace_of(seed)
    assert text == repeated
    assert outcome == again
    assert text.count("\n") > 100


@pytest.mark.long(1)
def test_tracing_changes_nothing() -> None:
    outcome, _ = trace_of(5)
    assert outcome == run_seed(5)


@pytest.mark.long(1)
def test_different_seeds_give_different_traces() -> None:
    assert trace_of(1)[1] != trace_of(2)[1]


DIGESTS = """
import hashlib, sys
from tests.cluster.testing.sim.traces import trace_of
first, count = int(sys.argv[1]), int(sys.argv[2])
for profile in ("lite", "swarm"):
    for seed in range(first, first + count):
        text = trace_of(seed, profile=profile)[1]
        print(profile, seed, hashlib.sha256(text.encode()).hexdigest())
"""


def digests(count: int) -> list[str]:
    """Trace so many seeds of both profiles in two processes of different hash seeds, at once."""
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", DIGESTS, "1", str(count)],
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.getcwd()},
        )
        for hash_seed in ("1", "4711")
    ]
    try:
        return [process.communicate()[0] for process in processes]
    finally:
        for process in processes:
            process.kill()
            process.wait()


@pytest.mark.long(30)
@pytest.mark.timeout(2400)
def test_many_traces_are_the_same_under_different_hash_seeds() -> None:
    one, other = digests(sized(20, 100))
    assert one == other
    assert len(set(one.splitlines())) == sized(40, 200)
