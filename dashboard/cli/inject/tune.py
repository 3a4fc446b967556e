"""`raftdeck tune`: shows and changes knobs, the settings of a running cluster (`cluster.emulator.knobs.table`)."""

from collections.abc import Iterable
from dataclasses import asdict
from operator import methodcaller
from pathlib import Path
from typing import Any, Final

import click

from cluster.common.exits import UsageError
from cluster.common.files.output_kinds import CHART
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import hardware_of, setting_warnings
from cluster.emulator.knobs.sweeps import parse_plan
from cluster.emulator.knobs.table import KNOBS, read_changes
from cluster.emulator.knobs.timers import timer_warning, timers_of
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.sweeps import ROUNDS
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import all_of, cluster_option, json_option
from dashboard.cli.common.output import note, noting_interrupt, print_json
from dashboard.cli.common.output_option import output_option
from dashboard.cli.inject.following import follow_roll
from dashboard.cli.inject.sweep import confirmed, run_sweep, stop_sweep
from node.config import Timers
from node.hardware.notation import SETTINGS
from node.system import cluster_time

_CONTINUES: Final = (
    "an interrupt does not cancel the change; see raftdeck status, or undo it with raftdeck tune"
)
# The prefix keeps the settings file, which has defaults for `up`, from turning knobs of the same name.
_knob_options = all_of(
    *(
        click.option(
            knob.flag,
            f"knob_{name}",
            metavar=name.upper().removeprefix("CLIENT_") if knob.kind == "TEXT" else knob.kind,
            help=f"{knob.help} Values: {knob.values}.",
        )
        for name, knob in KNOBS.items()
    )
)


@verb(
    "tune",
    example="raftdeck tune\nraftdeck tune --load on --writers 1000 --sync-ms 4 --sync naive\n"
    "raftdeck tune --sync group --batch 10 --wait-ms 5\nraftdeck tune --nodes 7\n"
    "raftdeck tune --hardware classroom\nraftdeck tune --disk leader=500kB/s\n"
    "raftdeck tune --wal io=direct --restart\nraftdeck tune --sweep nodes=3,5,7 --svg nodes.svg",
)
@_knob_options
@click.option(
    "--sweep",
    metavar="KNOB=A,B,C",
    help="Measure the load at these values in alternating runs, and then restore the knob. Separate values that have commas by |. `stop` ends a running sweep.",
)
@click.option(
    "--rounds",
    "sweep_rounds",
    type=int,
    metavar="N",
    help=f"With --sweep: the number of runs at each value. [{ROUNDS}]",
)
@output_option("--svg", CHART, "With --sweep: write the curves to this file.")
@click.option("--unsafe", is_flag=True, help="Confirm a policy that gives up durability.")
@click.option(
    "--restart", is_flag=True, help="Restart the nodes one by one, if the change needs it."
)
@cluster_option
@json_option
def tune(*, unsafe: bool, restart: bool, cluster: str | None, as_json: bool, **given: Any) -> None:
    """Change the settings of a running cluster; without options, show them.

    The changes last until the cluster goes down. Only the nodes, the engine and the hardware stay after that.
    """
    sweep, rounds = given.pop("sweep", None), given.pop("sweep_rounds", None)
    svg: Path | None = given.pop("svg", None)
    changes: dict[str, Any] = read_changes(
        {name.removeprefix("knob_"): text for name, text in given.items() if text is not None}
    )
    if sweep in (None, "stop") and (svg or rounds is not None):
        raise UsageError("--rounds and --svg need a sweep, as in: --sweep nodes=3,5,7")
    if sweep is not None and changes:
        raise UsageError(
            "a sweep changes one knob; set the others first, with a command of their own"
        )
    if sweep == "stop":
        stop_sweep(attach(cluster), as_json=as_json)
    elif sweep is not None:
        plan = parse_plan(sweep, ROUNDS if rounds is None else rounds)
        attached = attach(cluster)
        unsafe = unsafe or confirmed(plan.warning)
        run_sweep(attached, plan, svg, unsafe=unsafe, restart=restart, as_json=as_json)
    else:
        _turn(attach(cluster), changes, unsafe=unsafe, restart=restart, as_json=as_json)


def _turn(
    found: LocalCluster, changes: dict[str, Any], *, unsafe: bool, restart: bool, as_json: bool
) -> None:
    """Apply `changes`, and print the affected knobs with any warnings. Without changes, print the current settings."""
    from cluster.emulator.status.reads import read_lines
    from cluster.emulator.status.stretching import stretch_of
    from cluster.emulator.status.tables import aligned, knob_lines

    for name, value in changes.items():
        unsafe = unsafe or confirmed(KNOBS[name].warning(value))
    began_ms = cluster_time.unix_ms()
    request: dict[str, Any] = {"unsafe": unsafe, "restart": restart, **changes}
    progress.step("waiting until the change is in force")
    if restart or "engine" in changes:
        # Ctrl-C must not stop the restarts halfway, because the nodes would then have different settings.
        change = methodcaller("tune", **request)
        knobs: Knobs = follow_roll(found, change, progress.step, note, may_stop=False)
    else:
        with noting_interrupt(_CONTINUES if changes else ""):
            knobs = found.tune(**request)
    frame = found.last_frame()
    if as_json:
        load = None if frame.load is None else asdict(frame.load)
        print_json({"schema": "raftdeck.tune/1", "knobs": asdict(knobs), "load": load})
        return
    names = [*changes]
    # A change of one timer may adjust the others, so show them all.
    if not changes.keys().isdisjoint(Timers._fields):
        names = [*dict.fromkeys([*Timers._fields, *changes])]
    # A change of hardware may adjust the timers too, and a preset sets all of `SETTINGS`.
    if not OF_HARDWARE.isdisjoint(changes):
        names = [
            *dict.fromkeys([*changes, *(x for x in SETTINGS if getattr(knobs, x)), *Timers._fields])
        ]
    # Hide the knobs that this kind of node lacks. A plain listing also hides those that have no effect now.
    shown = [KNOBS[name] for name in names or KNOBS if not KNOBS[name].refusal(frame.kind)]
    shown = [knob for knob in shown if changes or not knob.lacks_effect(knobs)]
    click.echo(aligned(("KNOB", "VALUE"), [(x.flag, x.show(x.of(knobs))) for x in shown]))
    for knob in shown:
        if why := knob.lacks_effect(knobs):
            note(f"{knob.label}: {why}")
    _note_hardware(knobs, frame, [*changes], began_ms)
    # A plain listing prefers the frame's knobs, which report syncs as off until earlier writes are durable.
    in_force = knobs if changes else frame.knobs or knobs
    for line in knob_lines(in_force, None if changes else frame.load, frame.kind):
        note(line)
    if not changes:
        for line in read_lines(frame):
            note(line)
        if (stretch := stretch_of(frame)) and stretch.overrules_user:
            note(f"{stretch}; to prevent that: raftdeck tune --stretch off")


def _note_doubts(events: Iterable[Event], since_ms: int) -> None:
    """Print the supervisor's warnings (events of the kind "doubt") since a Unix time."""
    for event in events:
        if event.kind == "doubt" and event.unix_ms >= since_ms:
            note(f"warning: {event.text}")


def _note_hardware(knobs: Knobs, frame: ClusterFrame, names: list[str], began_ms: int) -> None:
    """Print the nodes of each region if that may have changed, and the warnings about hardware and timers.

    `names` are the changed knobs, and `began_ms` is the Unix time at which the change began.
    """
    hardware = hardware_of(knobs)
    if {"hardware", "regions"} & {*names} or ("nodes" in names and knobs.regions):
        nodes_by_region = hardware.by_region(node_frame.node for node_frame in frame.nodes)
        note(
            "; ".join(
                f"{region}: {frame.names.join(nodes)}" for region, nodes in nodes_by_region.items()
            )
            or "no regions"
        )
    for warning in setting_warnings(knobs, SETTINGS if "hardware" in names else names):
        note(f"warning: {warning}")
    if frame.kind.runs_raft and (warning := timer_warning(timers_of(knobs), hardware)):
        note(f"warning: {warning}")
    _note_doubts(frame.events, began_ms)
    if (
        frame.kind.runs_raft
        and {"hardware", "regions", "round_trips"} & {*names}
        and hardware.regions
    ):
        note(
            "read leases keep their length until the next `up`; if a round trip is longer, each lease read needs one"
        )
