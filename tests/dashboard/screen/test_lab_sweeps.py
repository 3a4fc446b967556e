"""The laboratory on scripted frames: honest comparisons, sweeps, and the knobs of a load of records."""

import re
from concurrent.futures import Future
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import TUNED, Knobs
from cluster.emulator.status.significance import MachineLoad
from cluster.emulator.status.sweeps import SWEEP_STEP, Sweep, SweepTurn
from dashboard.presenter.pages.lab.effects import changes_of
from dashboard.presenter.pages.lab.page import lab_page
from dashboard.presenter.text import width_of
from dashboard.presenter.view import Size
from tests.dashboard.rig import Rig
from tests.dashboard.screen.lab_frames import go_on, screen, to, tuned

WAIT = (TUNED, "batch wait: 0 ms → 10 ms")


@pytest.fixture
def rig():
    made = Rig(nodes=5)
    go_on(made, 6, load=True)
    made.press("K")
    made.asked = []
    cluster = SimpleNamespace(
        start_sweep=lambda *args, **_: made.asked.append(args),
        stop_sweep=lambda: made.asked.append("stop"),
    )

    def call(what):
        (future := Future()).set_result(what(cluster))
        return future

    made.runner.call = call
    return made


def with_fields(rig, **fields):
    last = rig.source.latest()
    rig.source.extend([replace(last, unix_ms=last.unix_ms + 1, **fields)])
    rig.run()


def verdict(rig):
    return re.search(r"writes per second +\S+ → +\S+ (.*?) *│", screen(rig))[1]


def test_a_difference_within_the_spread_gets_no_factor(rig):
    for writes in (400, 200, 400, 200, 200):
        go_on(rig, writes=writes, load=True)
    go_on(rig, 5, writes=300, load=True, event=WAIT)
    assert verdict(rig) == "noise"
    assert "varies as much by itself" in screen(rig)


def test_a_small_difference_gets_its_factor_only_after_a_while(rig):
    go_on(rig, 3, writes=300, load=True, event=WAIT)
    assert verdict(rig) == "unsure"
    go_on(rig, 2, writes=300, load=True)
    assert verdict(rig) == "↑ 1.5×"


@pytest.mark.parametrize(
    ("others", "writes", "said", "warning"),
    [(0.6, 300, "unsure", "other programs use 60%"), (0.6, 800, "↑4.0×?", "other programs"), (0.1, 300, "↑ 1.5×", "CPU limits")],
)  # fmt: skip
def test_a_saturated_machine_is_named_beside_the_figures(rig, others, writes, said, warning):
    with_fields(rig, machine=MachineLoad(1, others))
    go_on(rig, 5, writes=writes, load=True, event=WAIT)
    assert verdict(rig) == said
    assert f"machine saturated: {warning}" in screen(rig)


@pytest.mark.parametrize(
    ("writes", "change"), [(1, "rate: 1/s → unlimited"), (50, "load: off → on")]
)
def test_no_figure_gets_a_factor_against_an_idle_cluster(rig, writes, change):
    go_on(rig, 6, writes=writes, load=True)
    go_on(rig, 5, writes=5_000, load=True, event=(TUNED, change))
    assert "×" not in screen(rig)
    assert "one side was idle" in screen(rig)


def test_two_changes_of_the_nodes_stay_two_although_the_first_ends_late():
    told = [(0, TUNED, "nodes: 3 → 1"), (5, "removed", "n3 left"), (6, TUNED, "nodes: 1 → 3")]
    changes = changes_of([Event(s, s * 1000, "user", k, None, text) for s, k, text in told])
    assert [*map(str, changes)] == ["nodes: 3 → 1", "nodes: 1 → 3"]


def test_the_turns_of_a_sweep_end_a_comparison_and_begin_none():
    told = [(0, ""), (9, SWEEP_STEP), (13, SWEEP_STEP), (14, "")]
    first, second = changes_of(
        [Event(s, s * 1000, "user", TUNED, None, WAIT[1], step=x) for s, x in told]
    )
    assert (first.end_ms, second.steady_ms) == (9_000, 15_500)


def test_one_key_starts_and_stops_a_sweep_and_its_curve_fits_every_size(rig):
    rig.press(*to("nodes"), "A")
    speeds = {3: (900, 1_000, 1_100), 5: (450, 500, 950), 7: (200, 250, 300)}
    turns = tuple(
        SweepTurn(value=x, writes_per_s=1, user_mb_per_s=speeds[x][n])
        for n in range(3)
        for x in speeds
    )
    sweep = Sweep(number=1, knob="nodes", values=(3, 5, 7), rounds=3, knobs=Knobs(), turns=turns)
    for shown in (replace(sweep, turns=(), problem="no write succeeded " * 20), sweep):
        with_fields(rig, sweep=shown)
        for size in (Size(w, h) for w in (20, 79, 80, 200) for h in (1, 4, 12, 19, 60)):
            rows = lab_page(rig.controller.picture, rig.controller.view, size)
            assert [*map(width_of, rows)] == [size.width] * size.height
    assert re.search(r"5 +500  450 to 950 +noise.*\n.*7 +250  200 to 300 +↓ 4.0×", screen(rig))
    assert re.search(r"1,100┤ +┬.*\n.*●.*┬[\s\S]*●[\s\S]*●", screen(rig))
    rig.press("A")
    assert rig.asked == [("nodes", (3, 5, 7)), "stop"]


@pytest.mark.parametrize("typed", ["sweep sync=group,off", "tune --sweep sync=group,off"])
def test_a_typed_sweep_without_syncs_needs_a_yes(rig, typed):
    rig.press(":", *typed, "enter")
    assert rig.asked == []
    rig.press("y")
    assert rig.asked == [("sync", ("group", "off"))]


def test_a_typed_sweep_asks_again_if_a_point_may_separate_thousands(rig):
    rig.press(":", *"sweep writers=4,1.000", "enter")
    assert rig.asked == []
    assert "write 1000 or 1" in screen(rig)


def test_a_change_of_the_engine_compares_the_space(rig):
    assert "space" not in screen(rig)
    go_on(rig, 5, load=True, engine="lmdb", event=(TUNED, "engine: memory → lmdb"))
    assert re.search(r"engines' space .*→[\s\S]*amplification .* space ", screen(rig, (120, 36)))
    rig.press("tab")
    assert "engines' space in MB" in screen(rig)


def test_a_count_with_a_point_is_not_taken_as_one(rig):
    rig.press(":", *"writers 1.000", "enter")
    assert "write 1000 or 1" in screen(rig)
    assert tuned(rig) == []


def test_the_knobs_of_the_log_and_the_disks_show_only_with_records(rig):
    assert not re.search("partitions|coordinator|Disks", screen(rig, (120, 36)))
    go_on(rig, load=True, load_type="records")
    assert re.search(r"partitions[\s\S]*Disks in MB/s[\s\S]*n5 +━", screen(rig))
    assert "Disks" in screen(rig, (60, 24))
    rig.press(*to("load_type"), "down", "right")
    go_on(rig, load=True)
    assert "▸load type" in screen(rig)
    assert tuned(rig) == [{"partitions": 2}]
