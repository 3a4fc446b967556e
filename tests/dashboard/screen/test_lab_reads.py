"""Reads, stretched timeouts and sweeps of timers on the screen."""

from dataclasses import replace

from cluster.view.knobs import Knobs, LoadFigures
from cluster.view.sweeps import Sweep, SweepTurn
from tests.dashboard.screen.lab_frames import screen


def show(rig, **fields):
    last = rig.source.latest()
    rig.source.extend(replace(last, unix_ms=last.unix_ms + 500 * x, **fields) for x in range(1, 5))
    rig.run()


def test_the_first_screen_and_the_laboratory_show_reads_and_stale_answers(rig):
    load = LoadFigures(reads_per_s=900, read_p50_ms=1.5, reads=4_000, stale=17)
    show(rig, knobs=Knobs(load=True, read_percent=50), load=load)
    assert "Reads/s 900" in screen(rig)
    assert "median 1.5 ms  17 stale" in screen(rig)
    rig.press("K")
    assert "latency of reads" in screen(rig)
    assert "17 of 4,000 answers stale" in screen(rig)


def test_both_pages_tell_of_a_stretched_timeout(rig):
    timers = {"election_timeout_set_ns": 10 * 10**6, "election_timeout_ns": 302 * 10**6}
    nodes = (
        replace(x, snapshot=x.snapshot and replace(x.snapshot, **timers))
        for x in rig.source.latest().nodes
    )
    show(rig, knobs=Knobs(load=True), nodes=tuple(nodes))
    assert "timeout stretched: 10 → 302 ms" in screen(rig)
    rig.press("K")
    assert "timeout stretched: 10 → 302 ms" in screen(rig)


def test_a_sweep_of_a_timer_has_the_time_without_a_leader_beside_the_elections(rig):
    turn = SweepTurn(value=10, writes_per_s=1, leaderless_ms=120, elections_per_min=400)
    show(
        rig,
        sweep=Sweep(
            number=1,
            knob="election_ms_min",
            values=(10, 150),
            rounds=1,
            knobs=Knobs(),
            turns=(turn,),
        ),
    )
    rig.press("K")
    assert "10 ms 120 400" in " ".join(screen(rig).split())
