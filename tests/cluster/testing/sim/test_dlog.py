"""The distributed log in the simulator: clean seeds, and the bugs that it must find.

`test_new_seeds.py` runs the seeds from 1 on of each profile.
"""

from dataclasses import replace

import msgspec
import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, run_seed
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.world import World
from node.dlog.sequencer import Sequencer
from tests.cluster.testing.sim.traces import trace_of
from tests.planted.dlog_bugs import PROFILES, planted
from wal.common.quantities import SECOND


@pytest.mark.long(3, core=True)
def test_a_log_keeps_its_promises():
    outcome = run_seed(0, profile="dlog")
    assert not isinstance(outcome, SeedFailure), outcome


@pytest.mark.long(3)
def test_a_seed_repeats_exactly():
    assert trace_of(7, profile="dlog") == trace_of(7, profile="dlog")


def test_the_planted_bugs_still_fit_the_code():
    for bug in PROFILES:
        with planted(bug):
            pass


@pytest.mark.long(30)
@pytest.mark.parametrize("bug", PROFILES)
def test_a_planted_bug_is_found(bug):
    with planted(bug):
        outcomes = (run_seed(seed, profile=PROFILES[bug]) for seed in range(500))
        found = next(each for each in outcomes if isinstance(each, SeedFailure))
    print(f"{bug}: seed {found.seed}, {found.kind}")
    assert found.kind not in ("NameError", "TypeError", "AttributeError"), "the bug itself is wrong"
    assert not isinstance(run_seed(found.seed, profile=PROFILES[bug]), SeedFailure)


@pytest.mark.long(1, core=True)
def test_transactions_keep_their_promises():
    outcome = run_seed(0, profile="transactions")
    assert not isinstance(outcome, SeedFailure), outcome


@pytest.mark.long(3, core=True)
def test_no_node_acts_on_old_settings():
    outcome = run_seed(0, profile="settings")
    assert not isinstance(outcome, SeedFailure), outcome


@pytest.mark.long(1, core=True)
def test_retention_and_compaction_leave_an_idle_group_0_quiescent():
    world = World(replace(draw_plan(0, "dlog"), faults=()))
    settings = {"retain_s": 3_600, "retain_bytes": 1 << 30, "compact": True}
    world.log._log = msgspec.structs.replace(world.log._log, **settings)
    world.run()
    turns = []
    for _ in range(2):
        world.heap.run_until(world.heap.now + 10 * SECOND)
        turns.append([node.multi.groups[0].turns for node in world.members()])
    assert turns[0] == turns[1]


@pytest.mark.long(3, core=True)
def test_unreleased_batches_are_limited_for_all_partitions_of_a_node(monkeypatch):
    """With a limit of one byte, a node has one batch in flight, and the log still serves."""
    monkeypatch.setattr("node.dlog.sequencer.NODE_WINDOW_BYTES", 1)
    release, in_flight = Sequencer._release, set()

    def counted(sequencer):
        windows = [x._window.flights for x in sequencer._host.sequencers.values()]
        in_flight.add(sum(map(len, windows)))
        assert sequencer._host.window_bytes == sum(x.head.size for each in windows for x in each)
        release(sequencer)

    monkeypatch.setattr(Sequencer, "_release", counted)
    outcome = run_seed(0, profile="dlog")
    assert not isinstance(outcome, SeedFailure), outcome
    assert max(in_flight) == 1
