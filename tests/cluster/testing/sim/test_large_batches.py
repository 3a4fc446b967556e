"""Simulated batches are small. Here they count as large: they leave the cache early, and get no zeros."""

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, run_seed


@pytest.mark.parametrize(
    "seeds",
    [pytest.param(4, marks=pytest.mark.long(3)), pytest.param(400, marks=pytest.mark.long(300))],
)
def test_the_paths_of_large_batches_survive_every_fault(seeds, monkeypatch):
    monkeypatch.setattr("node.storage.cache.UNCACHED_BYTES_MIN", 0)
    monkeypatch.setattr("wal.preallocation.LARGE_BYTES", 0)
    for seed in range(1, seeds + 1):
        outcome = run_seed(seed, profile="swarm")
        assert not isinstance(outcome, SeedFailure), outcome
