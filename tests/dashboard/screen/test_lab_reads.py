"""Reads, stretched timeouts and sweeps of timers on the screen."""

from dataclasses import replace

from cluster.emulator.status.knobs import Knobs, LoadFigures
from cluster.emulator.status.sweeps import Sweep, SweepTurn
from dashboard.cli.inject.sweep import turn_text
from tests.dashboard.screen.lab_frames import screen, show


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
    assert "election timeout 10 → 302 ms: CPU is busy" in screen(rig)
    rig.press("K")
    assert "election timeout 10 → 302 ms: CPU is busy" in screen(rig)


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
    assert "│ timeout from " in [row[:15] for row in screen(rig, (80, 24)).splitlines()]
    assert "one election in a 3 s run is about 20/min" in screen(rig, (80, 24))
    assert turn_text(turn) == "120 ms without a leader, 400 needless elections/min, 1 writes/s"


def test_a_sweep_of_the_read_mode_shows_what_the_fast_mode_costs(rig):
    turn = SweepTurn(value="stale", writes_per_s=1, reads_per_s=90, read_p50_ms=2, stale_per_s=12)
    knobs, values = Knobs(read_percent=50), ("linearizable", "stale")
    show(
        rig,
        sweep=Sweep(
            number=1, knob="read_mode", values=values, rounds=1, knobs=knobs, turns=(turn,)
        ),
    )
    rig.press("K")
    text = " ".join(screen(rig, (80, 24)).split())
    assert "linearizable – –" in text
    assert "stale: 12.0 stale answers/s" in text
    assert turn_text(turn) == "1 writes/s, 90 reads/s, 12.0 stale answers/s"
