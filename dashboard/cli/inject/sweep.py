"""`raftdeck tune --sweep`."""

import signal
import sys
from pathlib import Path
from typing import Final

import click

from cluster.common.exits import OperationFailedError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import CHART
from cluster.emulator.knobs.sweeps import SweepPlan
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.limits import exceeds
from cluster.emulator.status.sweeps import FIGURE_NAMES, Sweep, SweepTurn
from dashboard.cli.common import progress
from dashboard.cli.common.output import note, noting_interrupt, print_json

_COLUMNS: Final = {
    "leaderless_ms": "NO LEADER MS", "elections_per_min": "NEEDLESS ELECTIONS/MIN", "reads_per_s": "READS/S",
    "read_p50_ms": "READ MS", "stale_per_s": "STALE/S", "writes_per_s": "WRITES/S", "user_mb_per_s": "MB/S",
    "p50_ms": "LATENCY MS", "amplification": "AMPLIFICATION", "engine_mb": "SPACE MB",
    "entries_per_fsync": "ENTRIES/FSYNC", "p99_ms": "P99 MS",
}  # fmt: skip


def confirmed(warning: str) -> bool:
    """Ask at a terminal whether to accept a risk. Raises `CommandError` after a no."""
    if not warning or not sys.stdin.isatty():
        return False
    if not click.confirm(f"{warning.capitalize()}. Continue?", err=True):
        raise OperationFailedError("nothing was changed")
    return True


def stop_sweep(cluster: LocalCluster, *, as_json: bool) -> None:
    """End the running sweep, and show what the last one has measured."""
    if (sweep := cluster.stop_sweep()) is None:
        raise OperationFailedError("there is no sweep; start one with: raftdeck tune --sweep nodes")
    _show(sweep, None, as_json=as_json)
    note(f"the sweep has ended{': ' + sweep.problem if sweep.problem else ''}")


def run_sweep(
    cluster: LocalCluster, plan: SweepPlan, svg: Path | None, *, as_json: bool, **consent: bool
) -> None:
    """Run a sweep, and show its curves. One that ends early shows the turns that it has, and fails."""
    seen: list[Sweep] = []

    def watch(sweep: Sweep) -> None:
        known = len(seen[-1].turns) if seen else 0
        for number, turn in enumerate(sweep.turns[known:], known + 1):
            value = f"{plan.knob.label} {plan.knob.show(turn.value)}"
            note(f"run {number} of {sweep.turns_planned}, {value}: {turn_text(turn)}")
        seen.append(sweep)
        done, total = len(sweep.turns), sweep.turns_planned
        text = f"measuring run {done + 1} of {total}" if done < total else "restoring the knobs"
        progress.step(text, done / total)

    progress.step("measuring the first run", 0)
    hang_up = signal.getsignal(signal.SIGHUP)
    if hang_up is not signal.SIG_IGN:  # under nohup, the sweep goes on
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    try:
        with noting_interrupt("the sweep is stopped, and the supervisor restores the knobs"):
            cluster.sweep(plan.knob.name, plan.values, rounds=plan.rounds, watch=watch, **consent)
    finally:
        signal.signal(signal.SIGHUP, hang_up)
        if seen and seen[-1].state == "ended" and seen[-1].turns:
            _show(seen[-1], svg, as_json=as_json)


def _show(sweep: Sweep, svg: Path | None, *, as_json: bool) -> None:
    if as_json:
        print_json(sweep.encode())
    else:
        click.echo("\n".join(_lines(sweep)))
    if svg is not None:
        from cluster.bench.sweeps import sweep_svg

        write_output(svg, CHART, sweep_svg(sweep), tell=note)
        note(f"wrote {svg}")


def turn_text(turn: SweepTurn) -> str:
    """Return the main figures that a turn has measured."""
    figures = (
        ("{:,.0f} ms without a leader", turn.leaderless_ms),
        ("{:,.0f} needless elections/min", turn.elections_per_min),
        ("{:,.0f} writes/s", turn.writes_per_s),
        ("{:,.0f} reads/s", turn.reads_per_s),
        ("{:,.1f} stale answers/s", turn.stale_per_s),
    )
    return ", ".join(form.format(value) for form, value in figures if value is not None)


def _lines(sweep: Sweep) -> list[str]:
    """Return a row for each value. The figure that suits the knob comes first, with its spread and its factor."""
    from cluster.emulator.knobs.sweeps import host_warning
    from cluster.emulator.knobs.table import KNOBS
    from cluster.emulator.status.figures import megabytes
    from cluster.emulator.status.tables import aligned
    from dashboard.presenter.pages.lab.effects import OF_READS, OF_TIMERS, caveat
    from dashboard.presenter.pages.lab.sweep import (
        cells_of,
        main_figure,
        measured_figures,
        timer_notes,
    )

    knob = KNOBS[sweep.knob]
    main = main_figure(sweep)
    shown = _COLUMNS.keys() - {"user_mb_per_s" if sweep.knob == "engine" else "engine_mb"}
    shown -= {"amplification"} if sweep.is_of_open_loop else {"entries_per_fsync", "p99_ms"}
    places = next(((*x, 0) for x in (OF_READS, OF_TIMERS) if main in x), measured_figures(sweep))
    others = [at for at in places if FIGURE_NAMES[at] in shown and at != main]
    cells = {at: cells_of(sweep, at) for at in (main, *others)}
    rows = [
        [value, median, spread, times[0], *(cells[at][row].median for at in others)]
        for row, (value, median, spread, times) in enumerate(cells[main])
    ]
    first, *rest = (_COLUMNS[FIGURE_NAMES[at]] for at in cells)
    differences = [x.difference for x in sweep.curve(FIGURE_NAMES[main]) if x.difference]
    titles = (knob.label.upper(), first, "SPREAD", "CHANGE", *rest)
    allowed = {x.value: x.allowed_mb_per_s * 1e6 for x in sweep.turns if x.allowed_mb_per_s}
    for turn in sweep.turns:
        if exceeds(1e6 * (turn.user_mb_per_s or 0), allowed.get(turn.value, 0)):
            allowed.pop(turn.value, None)
    if allowed:
        titles = (*titles, "ALLOWED")
        rows = [
            [*row, megabytes(allowed.get(x))] for row, x in zip(rows, sweep.values, strict=True)
        ]
    warning = host_warning(sweep) or caveat(differences, sweep.machine)[0]
    notes = ("on emulated hardware" if sweep.is_emulated else ""), sweep.unsteady, warning
    return [aligned(titles, rows), *timer_notes(sweep), *filter(None, notes)]
