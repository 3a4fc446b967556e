"""Whatever happens to the power: the log holds what it acknowledged, and no more than it was given.

Each seed is several lives of one log on `MemoryDisk`. A life opens the log, appends for
several groups with many appends per flush, appends live batches again, and ends: with a power cut before any change to the
disk (during recovery too), a killed process, a failed fsync, a full disk, or a clean stop. The next
life must find the acknowledged records, plus at most a prefix of those that were in flight.
"""

from collections import Counter

import pytest

from tests.support.suites import first_by_default, sized
from tests.wal.faults.lives import Lives, LostError
from tests.wal.support import POLICIES, lie
from wal import (
    CorruptLogError,
)

SEEDS_PER_TEST = 30
SEEDS_PER_POLICY = 12


def run(seed: int, *, policy: str = "", lies: bool = False) -> Counter[str]:
    """Run the lives of one seed; an error names the seed."""
    lives = Lives(seed, policy)
    if lies:
        lie(lives.fs)
    try:
        for _ in range(5):
            lives.live()
        log, _ = lives.open()
        log.abort()
        assert not lives.fs.handles, "every file is closed"
        assert not lives.fs.locked
    except (AssertionError, CorruptLogError) as error:
        raise LostError(f"seed {seed} {policy}: {error!r}") from error
    return lives.happened


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("part", range(10))
def test_a_log_holds_what_it_acknowledged_whatever_happens_to_the_power(part: int) -> None:
    for seed in range(part * SEEDS_PER_TEST, (part + 1) * SEEDS_PER_TEST):
        run(seed)


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.long(3)
def test_every_policy_keeps_its_promise_whatever_happens_to_the_power(policy: str) -> None:
    happened: Counter[str] = Counter()
    for seed in range(SEEDS_PER_POLICY):
        happened += run(seed, policy=policy)
    assert happened["power"] >= 5, (policy, happened)
    assert happened["overlap"] or "pipeline" not in POLICIES[policy]
    assert happened["written, not synced"] or "buffered" not in POLICIES[policy]


@pytest.mark.long(1, core=True)
def test_the_lives_of_the_model_are_eventful() -> None:
    """A model that never rolls, tears or fails would prove nothing."""
    happened: Counter[str] = Counter()
    for seed in range(40):
        happened += run(seed)
    for event in (
        "power",
        "kill",
        "clean",
        "abort",
        "space",
        "eio",
        "poisoned",
        "torn tail",
        "unstarted segment",
        "power cut while opening",
        "again",
        "moved",
    ):
        assert happened[event] >= 3, (event, happened)
    assert happened["segments"] > 40 * 5


@pytest.mark.parametrize(
    "policy",
    first_by_default(["", "naive", "o_dsync", "direct, o_dsync", "pipeline", "count"], core=True),
)
def test_a_disk_that_lies_about_syncs_is_caught_losing_data(policy: str) -> None:
    """The control: each way of making a write durable must fail with a disk that syncs nothing."""
    runs, caught_min = (10, 6) if policy else (20, 15)
    caught = 0
    for seed in range(runs):
        try:
            run(seed, policy=policy, lies=True)
        except LostError:
            caught += 1
    assert caught >= caught_min, f"noticed in {caught} of {runs} runs only"


@pytest.mark.long(30)
@pytest.mark.parametrize("part", range(sized(2, 20)))
def test_a_log_holds_what_it_acknowledged_in_many_more_lives(part: int) -> None:
    for seed in range(100_000 + part * 500, 100_000 + (part + 1) * 500):
        run(seed)


@pytest.mark.long(3)
@pytest.mark.parametrize("policy", POLICIES)
def test_every_policy_keeps_its_promise_in_many_more_lives(policy: str) -> None:
    for seed in range(100_000, sized(100_025, 100_250)):
        run(seed, policy=policy)
