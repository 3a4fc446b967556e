"""While the dashboard watches a cluster under load, its memory and CPU stay what they were.

A "minute" is a tenth of the run, which takes ten minutes at its full size.
"""

import asyncio
import contextlib
import gc
import os
import sys
from dataclasses import replace
from itertools import pairwise

import pytest
from rich.cells import cached_cell_len

from cluster.bench.dashboard.screens import Screen, pump, shut
from cluster.bench.replication.driver import PacedPlan
from cluster.bench.stage import Stage, rss_bytes
from dashboard.presenter.history import SAMPLES_MAX
from dashboard.screen.app import DeckApp, Look
from dashboard.screen.controller import Controller
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.scenes import frames_of
from tests.support import meters
from tests.support.suites import sized

pytestmark = pytest.mark.process

NODES = 11
RUN_S = sized(20, 600)
MINUTE_S = RUN_S / 10
RATE = 1_000.0
KEPT_BYTES_MAX = 8 * MINUTE_S * 10 * 6_000
"""Ten frames a second are kept for ten minutes, some 4 kB each; from the end of the second minute on."""
SLACK_BYTES = sized(12, 8) << 20  # caches take 8 MB in the first half minute
CPU_GROWTH_MAX = sized(2, 1.2)  # short windows vary much more
FRAME_MS = 100
AFTER_FULL_MAX = 1 << 20


@pytest.mark.long(30)
@pytest.mark.alone
def test_memory_and_cpu_of_the_dashboard_stay_even_under_load(home, capsys):
    with contextlib.ExitStack() as stack:
        stage = stack.enter_context(Stage(NODES, home / "data"))
        screen = Screen(stage.name)
        stack.callback(shut, [screen])
        screen.wait_shown()
        stage.begin(PacedPlan(RUN_S + 5, rate=RATE))
        readings = [stage.reading([screen.pid])]
        for _ in range(10):
            pump([screen], MINUTE_S)
            readings.append(stage.reading([screen.pid]))
        written = screen.bytes_read
        stage.end(lambda: pump([screen], 0.05))
    cpu = [
        after.watched_cpu_since(before) / (after.at_s - before.at_s)
        for before, after in pairwise(readings)
    ]
    rss = [reading.rss_bytes for reading in readings]
    table = [
        (i, f"{c:.3f}", f"{r / 1e6:.1f}") for i, (c, r) in enumerate(zip(cpu, rss[1:], strict=True))
    ]
    document = {"schema": "raftdeck.dashboard_long/1", "seconds": RUN_S, "cpu": cpu, "rss": rss}
    meters.publish(
        capsys,
        meters.table(("minute", "CPU of a core", "RSS MB"), table),
        document | {"kB_per_s": written / RUN_S / 1e3},
    )
    assert rss[-1] - rss[2] <= KEPT_BYTES_MAX + SLACK_BYTES
    assert meters.median(cpu[7:]) <= CPU_GROWTH_MAX * meters.median(cpu[1:4])


class Endless(FakeSource):
    """The same frames again and again, ever later; only the newest is kept."""

    def __init__(self):
        self.models = frames_of("healthy", NODES)
        super().__init__(self.models[:1])

    def go_on(self, step: int) -> None:
        model = self.models[step % len(self.models)]
        self._frames = [replace(model, unix_ms=self._frames[-1].unix_ms + FRAME_MS)]


@pytest.mark.long(100)
@pytest.mark.timeout(600)
def test_once_its_past_is_full_the_dashboard_keeps_no_more() -> None:
    """Twenty minutes of pictures, as fast as they can be painted: all that grows is the history."""
    resident: list[int] = []

    async def story() -> None:
        source = Endless()
        home = Controller(source, lambda: source._frames[-1].unix_ms)
        app = DeckApp(home, Look(ticking=False))
        async with app.run_test(size=(120, 36)):
            for step in range(2 * SAMPLES_MAX):
                source.go_on(step)
                app.tick()
                if step % 20 == 0:
                    await asyncio.sleep(0)
                if step % 1_000 == 0:
                    # Two bounded stores fill very slowly: rich's cache, and Python's free tuples.
                    cached_cell_len.cache_clear()
                    gc.collect()
                    resident.append(rss_bytes(os.getpid()))
                    print(step, resident[-1], "bytes,", sys.getallocatedblocks(), "objects")

    asyncio.run(story())
    full = SAMPLES_MAX // 1_000 + 1
    assert max(resident[full:]) - resident[full] <= AFTER_FULL_MAX, resident
