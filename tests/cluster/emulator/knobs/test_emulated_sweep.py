"""A sweep on emulated hardware, on real processes."""

import pytest

from tests.support.dlog import launched


@pytest.mark.process
@pytest.mark.long(30)
def test_the_cards_limit_a_sweep_again_after_it_has_added_nodes(home):
    with launched(home, nic="1MB/s", regions="us,eu", round_trips="2ms") as (cluster, _):
        sweep = cluster.sweep("nodes", [3, 5], rounds=1)
        assert (sweep.problem, sweep.is_emulated) == ("", True)
        assert [round(x.allowed_mb_per_s, 2) for x in sweep.turns] == [0.48, 0.24]
        assert all(0 < x.user_mb_per_s < 1.1 * x.allowed_mb_per_s for x in sweep.turns)
        knobs = cluster.frame().knobs
        assert (knobs.nodes, knobs.nic, knobs.load) == (3, "1MB/s", False)


@pytest.mark.process
@pytest.mark.long(30)
def test_each_value_of_a_sweep_of_regions_begins_from_the_first_hardware(home):
    with launched(home, regions="us,eu", round_trips="us:eu=10ms") as (cluster, _):
        before = cluster.tune(writers=1, rate=20)
        cluster.sweep("regions", ["us", "us,asia", "us,eu,asia"], rounds=1)
        (farthest,) = (x.text for x in cluster.frame().events if "→ us,eu,asia" in x.text)
        assert "timeout from: 150 ms → 700 ms" in farthest
        assert cluster.frame().knobs == before
