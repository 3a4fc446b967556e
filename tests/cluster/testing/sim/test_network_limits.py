"""In virtual time, clients and lagging followers get what the network allows."""

from dataclasses import replace
from statistics import mean

import pytest

from cluster.client.request import Call
from cluster.client.types import LINEARIZABLE
from cluster.testing.sim.campaigns import campaign
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.caller import Caller
from cluster.testing.sim.world.client import SimClient
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.world import World
from node.kv.commands import put
from node.runtime.compaction import CompactionPolicy
from wal import SyncPolicy
from wal.common.quantities import MS, SECOND

CARD = "500kB/s"
RATE = 500_000 * 1448 / 1500


class Writer(Caller):
    """With `width`, it keeps so many puts under way."""

    def __init__(self, world, size, width=0):
        super().__init__(world, len(world.callers) + 1, 250 * MS)
        self.size, self.width = size, width
        world.callers.append(self)
        world.use_machines(world.machines)
        self.start()

    def put(self):
        key = b"%d" % (len(self.history) % 50)
        self._begin(op := Op(self.number, "put", 0, key, {}))
        call = Call(put(key, bytes(self.size)), 99 * SECOND)
        (ticket,) = self._core.submit_writes([call], op.invoked)
        self._open[ticket] = op
        self._heap.after(0, self._drive)

    def get(self):
        self._read(Op(self.number, "get", 0, b"0", {}), LINEARIZABLE, 99 * SECOND)

    def start(self):
        for _ in range(self.width):
            self.put()

    def finish(self, members):
        self.width = 0

    def _ended(self, op):
        assert op.status == "ok"
        if self.width:
            self.put()


def started(machines, nodes=3, **changes):
    world = World(Plan(
        seed=1, nodes=nodes, groups=1, clients=0, operations=0, keys=1, safety_ns=0, liveness_ns=0,
        heartbeat_ms=100, election_ms_min=600, election_ms_max=1200, links=LinkProfile(0, 0, 0, in_order=True),
        faults=(), policy=SyncPolicy(segment_bytes=1 << 20, prepare="append"), disk=DiskTimes(0, 0, 1, 1), **changes,
    ))  # fmt: skip
    world.use_machines(machines)
    for node in world.nodes.values():
        node.boot()
    while not world.leader():
        run(world, 1)
    return world


def run(world, seconds):
    """Return the bytes per second that the leader has committed."""
    before = committed(world)
    world.heap.run_until(world.heap.now + int(seconds * SECOND))
    return (committed(world) - before) / seconds


def committed(world):
    return sum(x.acked * x.size for x in world.callers)


@pytest.mark.parametrize("call", [Writer.put, pytest.param(Writer.get, marks=pytest.mark.long(1))])
def test_a_hundred_calls_a_second_take_one_round_trip_each(call):
    world = started(Machines(regions="a,b,c", round_trips="200ms"))
    world.use_machines(
        Machines(regions="a,b,c", round_trips="200ms", client_region="abc"[world.leader() - 1])
    )
    call(writer := Writer(world, 100))
    run(world, 2)
    for _ in range(40):
        call(writer)
        run(world, 0.01)
    run(world, 1)
    assert 200 * MS <= mean(x.completed - x.invoked for x in writer.history[1:]) < 205 * MS


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("clients", "width", "size"), [(1, 64, 1024), (1, 8, 16384), (64, 1, 1024)]
)
def test_writers_fill_the_card_of_the_leader(clients, width, size):
    world = started(Machines(nic=CARD))
    for _ in range(clients):
        Writer(world, size, width)
        run(world, 0.005)
    run(world, 2)
    assert run(world, 5) / (RATE / 2) > 0.9


@pytest.mark.long(10)
@pytest.mark.parametrize("seed", range(4))
def test_many_requests_in_flight_break_no_promise_under_faults(seed, monkeypatch):
    start = SimClient.start

    def start_wide(client):
        client._width, client._think_ns = 16, 300 * MS
        start(client)

    monkeypatch.setattr(SimClient, "start", start_wide)
    machines = Machines(nic="100kB/s", regions="a,b,c", round_trips="80ms")
    plan = replace(draw_plan(seed), machines=(machines,), clients=2, operations=200, keys=40)
    monkeypatch.setattr(campaign, "draw_plan", lambda *_: plan)
    outcome = campaign.run_seed(seed)
    assert not isinstance(outcome, campaign.SeedFailure), outcome.text


@pytest.mark.long(3, core=["False-3"])
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_a_follower_catches_up_behind_a_full_card(nodes, by_snapshot):
    short = {"hold_bytes_max": 600_000, "compaction": CompactionPolicy(100_000, 0)}
    world = started(Machines(nic=CARD), nodes, **(short if by_snapshot else {}))
    leader, absent = world.nodes[world.leader()], world.nodes[world.leader() % nodes + 1]
    Writer(world, 8192, 8)
    absent.kill()
    world.connection_lost(absent.node)
    while committed(world) < 1_200_000:
        run(world, 0.5)
    absent.boot()
    rates = []
    while absent.multi.groups[0].core.log.last_index < leader.multi.groups[0].core.commit - 8:
        rates.append(run(world, 0.25))
        assert len(rates) / 4 < 1_400_000 / (0.8 * RATE / 3)
    assert mean(rates) > 0.5 * RATE / (nodes - 1)
    assert bool(absent.multi.snapshot_transfer.fetched) == by_snapshot


@pytest.mark.long(3)
def test_a_put_takes_less_than_twice_as_long_while_a_follower_catches_up():
    world = started(Machines(nic="2MB/s"))
    absent, writer = world.nodes[world.leader() % 3 + 1], Writer(world, 16384, 128)
    absent.kill()
    world.connection_lost(absent.node)
    run(world, 7)
    absent.boot()
    run(world, 12)
    longest_s = max(x.completed - x.invoked for x in writer.history if x.status == "ok") / SECOND
    assert longest_s < 2 * 128 * 16384 / (4 * RATE / 2)


@pytest.mark.long(3)
@pytest.mark.parametrize("slow", [{"nic": CARD + ";n{}=50kB/s"}, {"disk": "n{}=50kB/s"}])
def test_a_slow_follower_costs_the_clients_nothing(slow):
    world = started(Machines(nic=CARD))
    texts = {name: x.format(world.leader() % 3 + 1) for name, x in slow.items()}
    world.use_machines(Machines(**{"nic": CARD} | texts))
    Writer(world, 8192, 8)
    run(world, 1)
    assert min(run(world, 4) for _ in range(5)) / (RATE / 2) > 0.9
