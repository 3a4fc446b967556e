"""Poisson arrivals, independent writers and regions, without a cluster."""

import math
from itertools import batched, pairwise
from statistics import fmean
from types import SimpleNamespace

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.knobs.load import check_load_regions, load_regions
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.load.arrivals import QUEUE_MAX, PoissonArrivals
from cluster.emulator.load.audit import key_of
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Load
from cluster.emulator.load.workload import synthetic
from cluster.emulator.load.writers import CONNECTIONS_MAX, REQUESTS_MAX, Placement, Writers
from cluster.emulator.status.device_watch import reaches_rate
from cluster.emulator.status.knobs import Knobs, LoadFigures
from tests.cluster.fake_client import FakeClient
from wal.common.quantities import MS, SECOND


def test_the_gaps_between_arrivals_are_exponential():
    arrivals = PoissonArrivals(1_000, 0, seed=1)
    queued, _ = arrivals.backlog(4 * SECOND)
    gaps = [b - a for a, b in pairwise(arrivals.take() for _ in range(queued))]
    assert fmean(gaps) == pytest.approx(MS, rel=0.05)
    for ms in (0.5, 1, 3):
        assert fmean(x > ms * MS for x in gaps) == pytest.approx(math.exp(-ms), abs=0.02)


@pytest.mark.parametrize(("rate", "bound"), [(100, 500), (1_000_000, QUEUE_MAX)])
@pytest.mark.parametrize("step_ms", [7, 1_000])
def test_an_overload_fills_a_bounded_queue_and_counts_the_rest(rate, bound, step_ms):
    arrivals = PoissonArrivals(rate, 0, seed=1)
    *_, (queued, unsent) = (arrivals.backlog(ms * MS) for ms in range(0, 70_001, step_ms))
    assert queued == bound
    assert queued + unsent == pytest.approx(70 * rate, rel=0.04)


def test_latency_counts_from_an_arrival_before_the_run(monkeypatch):
    monkeypatch.setattr(
        "cluster.emulator.load.run.time", SimpleNamespace(monotonic_ns=lambda: 3 * SECOND)
    )
    arrivals = PoissonArrivals(100, 0, seed=1)
    plan = LoadPlan(synthetic(10, 10), operations=20, rate=100, is_ceiling=True, arrivals=arrivals)
    assert Load(FakeClient(), plan).run().p50_ms == pytest.approx(2_900, abs=80)


def test_an_open_loop_does_not_sleep_while_an_operation_is_due(monkeypatch):
    times = iter([0, 0, MS + 1])  # the second one becomes due just after the submitting
    monkeypatch.setattr(
        "cluster.emulator.load.run.time", SimpleNamespace(monotonic_ns=lambda: next(times))
    )
    load = Load(FakeClient(prompt=False), LoadPlan(synthetic(10, 10), rate=1_000))
    assert (load._submit_and_pause(), load.submitted) == (0, 1)


class Connection:
    def __init__(self, region, config):
        self.region, self.config, self.puts = region, config, []


@pytest.fixture
def connections_for(monkeypatch):
    def run(puts, placement, *, answers=False):
        def put_each(connection, puts, _timeout_s, listener):
            connection.puts += puts
            if answers:
                listener([(tag, None) for _, _, tag in puts])

        monkeypatch.setattr("cluster.emulator.load.writers.put_each", put_each)
        opened = []
        writers = Writers(lambda *args: opened.append(Connection(*args)) or opened[-1], placement)
        for numbers in batched(range(puts), 50, strict=False):
            writers.put_each([(key_of(n), b"", n) for n in numbers], 1, lambda _: None)
        return opened

    return run


def test_connections_open_only_while_the_others_are_full(connections_for):
    assert [len(x.puts) for x in connections_for(300, Placement())] == [128, 128, 44]
    assert len(connections_for(300, Placement(), answers=True)) == 1
    assert len(connections_for(20 * REQUESTS_MAX, Placement())) == CONNECTIONS_MAX


def test_regions_get_equal_shares_and_batching_needs_one_connection_in_each(connections_for):
    opened = connections_for(600, Placement(("us", "eu"), client_batching=True))
    assert [(x.region, len(x.puts)) for x in opened] == [("us", 300), ("eu", 300)]
    assert all(x.config.request_operations > 1 for x in opened)


@pytest.mark.parametrize("given", ["us,us", "all,us", "us,", "us:2", 3, ["us"]])
def test_a_malformed_list_of_regions_is_refused(given):
    with pytest.raises(UsageError, match="load regions: "):
        KNOBS["load_regions"].read(given)


def test_the_regions_of_the_load_are_those_of_the_cluster():
    assert load_regions(Knobs(regions="us,eu", load_regions="all")) == ("us", "eu")
    with pytest.raises(UsageError, match=r"no region 'aisa'.*asia"):
        check_load_regions(Knobs(regions="us,asia", load_regions="us,aisa"))


@pytest.mark.parametrize(("done", "reaches"), [(85, True), (70, False)])
def test_chance_alone_does_not_make_a_poisson_load_miss_its_rate(done, reaches):
    knobs = Knobs(load=True, rate=100, arrivals="poisson")
    assert (
        reaches_rate(SimpleNamespace(knobs=knobs, load=LoadFigures(writes_per_s=done))) is reaches
    )
