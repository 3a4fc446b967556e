"""Lags, the promises of the screen, and planned work, on unequal hardware in virtual time."""

from dataclasses import replace
from random import Random

import pytest

from cluster.emulator.knobs.presets import PRESETS
from cluster.emulator.status.readiness import lag_text, spare_nodes
from cluster.emulator.status.regions import dangers
from cluster.testing.sim.world.liveness.phase import CLIENT_NS, SERVES_TIMEOUTS
from node.kv.commands import put
from node.policy.readiness import StageMeter, lag_limit_ns
from node.raft import voter
from tests.cluster.testing.sim.loaded import Loaded
from wal.common.quantities import MS, SECOND

TIMERS = (100, 400, 800)
SLOW = {"disk": {"disk": "1ms;n3=30kB/s"}, "network": {"nic": "10MB/s;n3=30kB/s"}}

STEPS = {"network": "fetch", "disk": "store", "apply": "apply"}
"""How a row names each cause of a lag."""


def behind(cause, seconds=8):
    """Return a cluster whose n3 has taken less than a third of the load."""
    world = Loaded(timers=TIMERS, **SLOW[cause])
    world.lead(1)
    world.writer.size = 20_000
    world.run_for(seconds)
    world.writer.size = 0
    return world


@pytest.mark.parametrize("cause", SLOW)
def test_the_lag_names_its_cause_and_predicts_the_time_to_catch_up(cause):
    world = behind(cause)
    frame = world.frame()
    assert (frame.healthy(), spare_nodes(frame)) == ((1, 2), 0)
    assert lag_text(frame, 3).endswith(" s to " + STEPS[cause])
    took = world.wait(lambda: world.core(3).durable_index == world.core(1).log.last_index)
    assert frame.lag(3).ms / 1000 == pytest.approx(took, rel=0.3)
    world.wait(lambda: spare_nodes(world.frame()) == 1, 1)


@pytest.mark.long(3)
def test_followers_that_keep_up_with_a_saturated_leader_stay_healthy():
    world = Loaded(**PRESETS["classroom"], regions="us,eu,asia")
    world.writer.size = 110_000
    for _ in range(40):
        world.run_for(0.2)
        assert world.frame().healthy() == (1, 2, 3)


@pytest.mark.parametrize("cause", SLOW)
def test_writes_go_on_while_the_target_of_a_transfer_catches_up(cause):
    world = behind(cause, seconds=3)
    world.writer.size = 100
    assert world.lead(3) > 5
    world.run_for(1)
    assert world.longest_write_seconds() < 0.7


def broken_promise(seed):
    """Take away what the screen says may fail. Return how long the next write took, if that is too long."""
    rng = Random(seed)
    nodes = rng.choice([3, 3, 5])
    world = Loaded(seed, nodes, TIMERS, regions="us,eu,asia", round_trips="40ms")
    texts = {"disk": "5MB/s,2ms", "nic": "5MB/s"}
    slow = rng.sample([x for x in world.nodes if x != world.leader()], rng.randint(1, nodes // 2))
    for node in slow:
        texts[rng.choice(list(texts))] += f";n{node}={rng.choice([20, 20, 100, 300])}kB/s"
    world.use_machines(replace(world.machines, **texts))
    world.writer.size = 30_000
    world.run_for(rng.uniform(3, 10))
    world.writer.size = 0
    frame = world.frame()
    victims = sorted(world.nodes, key=lambda x: (x in slow, rng.random()))[
        : max(0, spare_nodes(frame))
    ]
    if (spare := [x for x, why in dangers(frame).items() if not why]) and rng.random() < 0.5:
        victims = frame.hardware.by_region(world.nodes)[rng.choice(spare)]
    world.kill(*victims)
    timeout_ns = TIMERS[2] * MS
    promised_ns = SERVES_TIMEOUTS * timeout_ns + CLIENT_NS + lag_limit_ns(TIMERS[1] * MS)
    return took if (took := world.write_seconds()) * SECOND > promised_ns else None


@pytest.mark.parametrize(
    "seeds",
    [range(4), pytest.param(range(4, 100), marks=pytest.mark.long(30))],
    ids=["few", "many"],
)
def test_a_write_succeeds_in_time_after_the_loss_of_what_may_fail(seeds):
    assert {seed: took for seed in seeds if (took := broken_promise(seed))} == {}


@pytest.mark.long(3, core=True)
def test_without_the_lag_the_screen_promises_too_much(monkeypatch):
    monkeypatch.setattr(StageMeter, "estimate", lambda *_: 0)
    assert any(map(broken_promise, range(30)))


def terms_per_failover(nodes, kills):
    world, terms = Loaded(nodes=nodes, **PRESETS["global"]), []
    for number in range(kills):
        world.writer.size = 100 * (number % 2)
        world.run_for(2)
        leader, term = world.leader(), world.core().term
        world.kill(leader)
        world.write_seconds()
        terms.append(world.core().term - term)
        world.nodes[leader].boot()
    return terms


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_killed_leader_is_replaced_in_one_term_across_regions(nodes):
    assert terms_per_failover(nodes, 6) == [1] * 6


def test_without_the_tie_break_distant_survivors_split_the_vote(monkeypatch):
    monkeypatch.setattr(voter, "_gives_way", lambda *_: False)
    assert terms_per_failover(3, 1) != [1]


@pytest.mark.long(3)
def test_under_load_the_leader_returns_to_its_region_and_stays():
    world = Loaded(nodes=5, regions="us,eu,asia")
    world.lead(3)
    world.writer.size = 100
    world.prefer(1, 4)
    world.wait(lambda: world.leader() in (1, 4), 10)
    world.kill(1, 4)
    world.run_for(5)
    for node in (1, 4):
        world.nodes[node].boot()
    world.wait(lambda: world.leader() in (1, 4), 10)
    term = world.core().term
    world.run_for(12)
    assert world.core().term == term


@pytest.mark.long(3)
def test_a_preferred_node_that_keeps_crashing_or_lags_gets_no_busy_group():
    world = behind("network", seconds=3)
    world.writer.size, term = 20_000, world.core().term
    world.prefer(3)
    world.run_for(8)
    assert world.core().term == term
    world = Loaded(timers=TIMERS)
    world.lead(1)
    world.writer.size, term = 100, world.core().term
    world.prefer(3)
    for _ in range(4):
        world.run_for(3)
        world.kill(3)
        world.run_for(0.3)
        world.nodes[3].boot()
    assert world.core().term == term


def test_a_leader_that_still_replays_its_log_hands_over_to_a_ready_node(monkeypatch):
    world = Loaded(timers=TIMERS)
    world.lead(1)
    world.kill(2)
    world.nodes[2].boot()
    slow = world.nodes[2].multi.groups[0].applier
    usual = type(slow).may_apply.fget
    monkeypatch.setattr(type(slow), "may_apply", property(lambda x: x is not slow and usual(x)))
    world.run_for(4)
    frame = world.frame()
    assert (frame.healthy(), frame.lag(2).cause, spare_nodes(frame)) == ((1, 3), "apply", 1)
    world.kill(1)
    world.wait(lambda: world.leader() == 2, 1)
    assert world.write_seconds() < 3
    assert world.core().cause.reason.name == "REPLAY"


@pytest.mark.parametrize("cause", SLOW)
def test_a_lag_outlasts_a_change_of_the_leader(cause):
    world = behind(cause)
    world.lead(2)
    for _ in range(15):
        assert spare_nodes(world.frame()) <= 0
        world.run_for(0.2)
    assert lag_text(world.frame(), 3).endswith(STEPS[cause])


def test_a_node_that_lags_in_one_group_is_unhealthy_and_declines_another():
    world = Loaded(timers=TIMERS, groups=2, **SLOW["disk"])
    world.wait(lambda: (world.leader(0), world.leader(1)) == (1, 2))
    for _ in range(25):
        busy = world.nodes[2]
        busy.multi.groups[1].write_own([put(b"key", bytes(30_000))], busy.clock.now_ns())
        world.run_for(0.2)
    assert spare_nodes(world.frame()) == 0
    term = world.core().term
    world.nodes[1].transfer(0, 3)
    assert world.core().hands_over
    world.run_for(0.05)
    assert (world.core().hands_over, world.core(3).term) == (False, term)
    world.prefer(3)
    for _ in range(40):
        world.nodes[1].multi.groups[0].write_own([put(b"key", b"")], world.nodes[1].clock.now_ns())
        world.run_for(0.2)
        assert not world.core().hands_over


@pytest.mark.long(3)
def test_a_preferred_node_that_cannot_store_its_vote_in_time_causes_no_election():
    world = Loaded(timers=(50, 150, 300))
    world.lead(1)
    world.nodes[3].times.slow = 400 * MS
    world.writer.size, term = 100, world.core().term
    world.run_for(2)
    world.prefer(3)
    world.run_for(12)
    assert world.core().term == term
