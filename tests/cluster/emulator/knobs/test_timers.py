"""Settings that were not given follow those that were."""

from types import SimpleNamespace

import pytest

from cluster.common.exits import UnavailableError, UsageError
from cluster.emulator.knobs.nodes import changed, changes_to
from cluster.emulator.knobs.table import KNOBS, read_changes
from cluster.emulator.knobs.timers import timers_of, with_fitting_timers
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.supervisor.sweeper import Sweeper
from dashboard.cli.everyday.up import replaced_policy
from wal import SyncPolicy


def turned(knobs, **changes):
    return changed(knobs, read_changes(changes), SyncPolicy())


@pytest.mark.parametrize(
    ("given", "timers"),
    [
        ({"election_ms_min": 10}, (3, 10, 20)),
        ({"election_ms_min": 1_000}, (50, 1_000, 2_000)),
        ({"election_ms_min": 60_000}, (50, 60_000, 60_000)),
        ({"election_ms_max": 60}, (10, 30, 60)),
        ({"election_ms_max": 160}, (50, 150, 160)),
        ({"heartbeat_ms": 200}, (200, 600, 1_200)),
        ({"heartbeat_ms": 200, "election_ms_max": 400}, (200, 400, 400)),
    ],
)
def test_the_other_timers_follow_a_given_one(given, timers, tmp_path):
    assert timers_of(knobs := turned(Knobs(), **given)) == timers
    assert turned(knobs, **changes_to(Knobs(), knobs)) == Knobs()
    assert ClusterSpec("t", tmp_path, **with_fitting_timers(given)).timers == timers


def test_a_new_cluster_keeps_the_default_timers_that_fit():
    assert with_fitting_timers({"election_ms_min": 200}) == {"election_ms_min": 200}


def test_no_step_of_the_heartbeat_changes_the_default_timeouts():
    for step in KNOBS["heartbeat_ms"].steps:
        assert turned(Knobs(), heartbeat_ms=step) == Knobs(heartbeat_ms=step)


def test_a_sweep_repeats_a_change_of_timers_that_busy_nodes_have_not_answered():
    asked = []

    def apply(request):
        asked.append(request.options)
        if len(asked) == 1:
            raise UnavailableError("no answer from n1")
        yield

    sweeper = Sweeper(SimpleNamespace(processes={}), SimpleNamespace(apply=apply))
    list(sweeper._tune({"election_ms_min": 30}))
    assert asked == [{"election_ms_min": 30}] * 2


def test_turning_the_timeout_down_and_up_restores_the_heartbeat():
    assert turned(turned(Knobs(), election_ms_min="5ms"), election_ms_min="0.15s") == Knobs()


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"heartbeat_ms": 50, "election_ms_min": 20}, "give only one"),
        ({"heartbeat_ms": "1.5"}, "whole milliseconds"),
        ({"election_ms_min": float("inf")}, "2 ms to 60000 ms"),
    ],
)
def test_wrong_timers_are_refused(given, message):
    with pytest.raises(UsageError, match=message):
        turned(Knobs(), **given)


@pytest.mark.parametrize("preset", ["", "balanced"])
def test_the_fill_step_follows_a_small_segment(preset, tmp_path):
    policy = replaced_policy(ClusterSpec("t", tmp_path), preset, {"segment_bytes": 1 << 20})
    assert policy.fill_step_bytes == SyncPolicy(segment_bytes=1 << 20).fill_step_bytes == 1 << 20
