"""The cluster's own load counts its lost writes without sending all values through an emulated card."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from cluster.emulator.built_in.load import load_target
from cluster.emulator.load.audit import key_of
from cluster.emulator.load.live import LiveLoad, Shape, _Run
from cluster.emulator.load.tally import LatencyHistogram
from tests.support.dlog import launched


def test_a_batch_every_three_seconds_is_a_steady_rate(monkeypatch):
    now, rates = SimpleNamespace(tenths=0), []

    def take_latencies():
        found = LatencyHistogram()
        if now.tenths % 30 == 0:
            found.add(3 * 10**9, 60)
        return found

    monkeypatch.setattr(
        "cluster.emulator.load.live.time", SimpleNamespace(monotonic=lambda: now.tenths / 10)
    )
    monkeypatch.setattr(LiveLoad, "_work", lambda _: None)
    load = LiveLoad(object())
    load._running = _Run(SimpleNamespace(take_latencies=take_latencies), Shape(is_metered=True))
    for _ in range(200):
        now.tenths += 1
        rates.append(load.take()[0].writes_per_s)
    assert min(rates[60:]) > 0
    assert sorted(rates[60:])[70] == pytest.approx(20, rel=0.1)


@pytest.mark.process
@pytest.mark.long(10)
def test_the_keys_are_read_back_around_the_card(home):
    keys = [*map(key_of, range(64))]
    with launched(home, groups=2) as (cluster, _), closing(load_target(cluster)) as target:
        for key in keys:
            target.put_nowait(key, bytes(1 << 17), 60).result()
        cluster.tune(nic="50kB/s")
        assert [item.version for item in target.read(keys)] == [1] * 64
