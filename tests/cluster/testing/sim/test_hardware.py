"""Simulated nodes have the disks, cards and distances of their plan."""

from dataclasses import replace
from statistics import median

import pytest

from cluster.testing.chaos.scenario.files import load
from cluster.testing.sim.campaigns.campaign import SeedFailure, run_seed
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.scenario import simulate_scenario
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.world import World
from wal import SyncPolicy
from wal.common.quantities import MS, SECOND


class TimedWorld(World):
    def __init__(self, plan):
        super().__init__(plan)
        self.puts_ms = []

    def _ask_for_transfer(self):
        """Keep the leader, because a redirect takes another round trip."""

    def completed(self, op):
        super().completed(op)
        if op.kind == "put" and op.status == "ok":
            self.puts_ms.append((self.heap.now - op.invoked) / MS)


@pytest.mark.parametrize(
    ("machines", "expected_ms"),
    [
        (Machines(regions="a,b,c", client_region="d", round_trips="30ms", disk="20ms"), 80),
        (Machines(disk="25iops"), 40),
        pytest.param(Machines(nic="in:250kB/s"), 2 * 2.8 * 4, marks=pytest.mark.long(1)),
    ],
)
def test_a_put_takes_what_the_hardware_dictates(machines, expected_ms):
    world = TimedWorld(Plan(
        seed=1, nodes=3, groups=1, clients=1, operations=12, keys=1, safety_ns=12 * SECOND, liveness_ns=9 * SECOND,
        heartbeat_ms=400, election_ms_min=1200, election_ms_max=2400, links=LinkProfile(0, 0, 0), faults=(),
        policy=SyncPolicy(segment_bytes=64 << 10), disk=DiskTimes(0, 0, 1, 1), value_bytes=(2500,), pace_ns=2 * SECOND,
        machines=(machines,),
    ))  # fmt: skip
    world.run()
    assert median(world.puts_ms) == pytest.approx(expected_ms, rel=0.1)


def test_a_schedule_and_a_real_scenario_keep_the_hardware():
    machines = Machines(disk="5ms", regions="us:3,eu:1")
    plan = replace(draw_plan(1), machines=(machines,))
    assert decode_as(Plan, encode_plan(plan)) == plan
    assert scenario_of(plan).cluster.regions == "us,eu;n2=us"
    with pytest.raises(ScheduleError, match="machines 1: disk: '5' has no clear unit"):
        decode_as(Plan, encode_plan(plan).replace("5ms", "5"))


@pytest.mark.long(3)
def test_a_scenario_moves_its_nodes_and_loses_a_region(tmp_path):
    (tmp_path / "s.toml").write_text("""
        title = "Two of three nodes are in one region."
        seconds = 8
        cluster = {nodes = 3, hardware = "classroom"}
        step = [
            {do = "tune --regions us:1,eu:2 --disk leader=20ms", expect = "writes"},
            {at = 2, do = "node replace n3"},
            {at = 5, do = "node kill region:eu --for 2s"},
        ]
    """)
    result = simulate_scenario(load(tmp_path / "s.toml"), 1, tmp_path)
    assert result.verdict == "pass", str(result)
    assert [x.nodes for x in result.evidence.faults.values()] == [(3,), (2, 4)]


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", [*range(11), 29])
def test_drawn_hardware_breaks_no_promise(seed):
    """In seed 29, a log gets a node in a second region after its records were written."""
    outcome = run_seed(seed, profile="hardware")
    assert not isinstance(outcome, SeedFailure), outcome.text
