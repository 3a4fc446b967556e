"""An overload, the latency of regions, the factors of a batch and a sweep of the rate on the screen."""

from dataclasses import replace

from cluster.bench.sweeps import sweep_svg
from cluster.emulator.status.knobs import Knobs, LoadFigures, RegionLoad
from cluster.emulator.status.nodes import NodeRates
from cluster.emulator.status.sweeps import Sweep, SweepTurn
from cluster.testing.kinds.built_in.demo.tour import batching_change
from dashboard.presenter.pages.wal import WalSight, microscope_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import Size
from tests.dashboard.screen.lab_frames import screen, show

OPEN_LOOP = Knobs(load=True, rate=500, arrivals="poisson")


def test_both_pages_show_an_overload_and_the_latency_of_each_region(rig):
    regions = RegionLoad(region="us", p50_ms=92), RegionLoad(region="asia", p50_ms=255)
    for load, words in (
        (LoadFigures(queued=2_500, unsent=70), "overload: 2,500 requests wait, 70 dropped"),
        (LoadFigures(regions=regions), "from us 92, asia 255 ms"),
    ):
        show(rig, knobs=OPEN_LOOP, load=load)
        for key in ("K", "escape"):
            assert words in screen(rig, (80, 24))
            rig.press(key)


def test_the_wal_page_multiplies_three_factors(rig):
    rates = NodeRates(10, 60, 0, 600, 600, requests_per_s=300, batches_per_s=50)
    frame, view = rig.controller.frame, rig.controller.view
    nodes = tuple(replace(x, rates=rates) for x in frame.nodes)
    picture = replace(rig.controller.picture, frame=replace(frame, nodes=nodes))
    rows = microscope_page(picture, view, Size(80, 20), WalSight(view.selected, "", (), 0))
    assert "2.00 × 6.00 × 5.00 = 60.0" in " ".join(plain(rows[1]).split())
    assert "entries/fsync" in plain(rows[2])


def test_a_sweep_of_the_rate_draws_latency_against_throughput(rig):
    measured = {100: (100, 10), 500: (400, 900), 900: (400, 2_000)}
    turns = tuple(
        SweepTurn(value=rate, writes_per_s=done, p50_ms=ms, p99_ms=ms, is_overloaded=done < rate)
        for rate, (done, ms) in measured.items()
    )
    sweep = Sweep(
        number=1, knob="rate", values=(*measured,), rounds=1, knobs=OPEN_LOOP, turns=turns
    )
    show(rig, sweep=sweep)
    rig.press("K")
    text = screen(rig, (80, 24))
    top, middle, bottom = (x.rindex("●") for x in text.splitlines()[2:] if "●" in x)
    assert top == middle > bottom
    assert "400 writes/s" in text
    assert "overloaded at 500/s, 900/s" in text
    assert "Latency in ms against throughput" in sweep_svg(sweep)


def test_the_warning_ends_with_the_overload(rig):
    show(rig, knobs=OPEN_LOOP, load=LoadFigures(unsent=70))
    assert "overload" not in screen(rig)


def test_the_demo_compares_a_slow_disk_with_the_leaders(rig):
    frame = replace(rig.controller.frame, knobs=OPEN_LOOP)
    slow = next(x.node for x in frame.nodes if x.fresh and x.node != frame.leader())
    nodes = tuple(
        replace(x, rates=NodeRates(10, 6 if x.node == slow else 1, 2e6, 60, 60, writes_per_s=60))
        for x in frame.nodes
    )
    before, after = (
        replace(frame, nodes=nodes, load=LoadFigures(writes_per_s=60, p50_ms=x)) for x in (5, 6)
    )
    assert batching_change(before, after, slow) == (
        "6.0 entries/fsync (leader 1.0), 2.0 MB/s (leader 2.0 MB/s), median write 5.0 → 6.0 ms"
    )
