"""`raftdeck status`: shows every node now, waits for a condition, or keeps showing (`--watch`).

With `--watch --plain`, or without a terminal, it prints the lines of `raftdeck replay` as they happen.
Otherwise it prints the main screen once a second.
"""

import os
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.emulator import status as view
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import ascii_option, cluster_option, json_option
from dashboard.cli.common.output import is_unicode, note, print_json

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.spec import ClusterSpec
    from cluster.emulator.status.frames import ClusterFrame
    from cluster.services.common.listening import Health
    from dashboard.sources.source import FrameSource

LOOK_S: Final = 0.1
CLEAR: Final = "\x1b[H\x1b[2J"


@verb(
    "status",
    example="raftdeck status\n"
    "raftdeck status --wait leader=1,healthy=5 --timeout 10 --json\n"
    "raftdeck status --wait 'caughtup>=3'",
)
@cluster_option
@click.option("-g", "--group", type=int, default=0, metavar="N", help="Raft group to show. [0]")
@click.option(
    "--wait",
    metavar="CONDITIONS",
    help="NAME=N or NAME>=N, separated by commas. NAME is one of: leader, healthy, caughtup,"
    " up, frozen, down, leaders; N may be 'all'. PART:NAME counts within one part of a recipe.",
)
@click.option(
    "--timeout", type=float, default=10.0, metavar="S", help="Seconds that --wait waits. [10]"
)
@click.option("--watch", is_flag=True, help="Print the status repeatedly, until Ctrl-C.")
@click.option(
    "--plain", "plain_lines", is_flag=True, help="With --watch: print one line per change."
)
@ascii_option
@json_option
def status(
    cluster: str | None,
    group: int,
    wait: str | None,
    *,
    watch: bool,
    timeout: float,
    **options: Any,
) -> None:
    """Show every node: the state of its process, and its own report.

    This works without a leader. "–" means unknown. A role with "?" is the last one that a silent
    node reported. --wait exits with 6 if the condition is not met in time. While a distributed log
    is stopped or misses records, healthy=all and caughtup=all are not met. A line each says whether
    the schema registry and the Flight gateway answer, and which users a port has refused.
    """
    options["ascii_only"] = options["ascii_only"] or not is_unicode(sys.__stdout__)
    if watch:
        _watch(cluster, group, **options)
        return
    from cluster.common.exits import CommandError, Exit
    from cluster.common.files.refusals import describe_refusals, read_refusals
    from cluster.emulator.local import outline_of

    conditions = view.conditions.parse_conditions(wait) if wait else None
    found = attach(cluster)
    problem = None
    progress.step(f"waiting up to {timeout:g} s for {wait}" if wait else "waiting for the nodes")
    try:
        frame = found.frame() if conditions is None else found.wait_for(conditions, timeout)
    except CommandError as error:
        if error.exit_code is not Exit.NO_QUORUM:
            raise
        frame, problem = found.frame(), error
    if not 0 <= group < frame.groups:
        raise CommandError(Exit.USAGE, f"no group {group}; there are 0 to {frame.groups - 1}")
    outline = outline_of(found)
    services = _services(found) if outline.services else {}
    refusals = read_refusals(found.run_dir)
    if options["as_json"]:
        from cluster.emulator.status.servers import user_document

        mode = {
            "realistic": outline.has_gateway and outline.realistic,
            "failover_ms": outline.failover_ms,
        }
        ports: dict[str, Any] = {"refused": [x._asdict() for x in refusals]} if refusals else {}
        if services:
            ports["services"] = {name: health._asdict() for name, health in services.items()}
        print_json(user_document(frame) | _verdicts(frame, group) | mode | ports)
    else:
        _print(frame, group, ascii_only=options["ascii_only"])
        if outline.has_gateway:
            note(f"timers: {_gateway_timers(found.spec, frame)}")
        for name, health in services.items():
            note(f"{name}: {health.text}")
        for line in describe_refusals(refusals):
            note(line)
    if problem is not None:
        raise problem


def _services(cluster: LocalCluster) -> dict[str, Health]:
    from cluster.services.common.listening import probe

    return {name: probe(cluster, name) for name in cluster.spec.services}


def _print(frame: ClusterFrame, group: int, *, ascii_only: bool) -> None:
    from cluster.emulator.status import kafka
    from cluster.emulator.status.dlog import troubles, without_sequencer
    from cluster.emulator.status.figures import figure_lines, return_lines
    from cluster.emulator.status.symbols import in_ascii
    from cluster.emulator.status.tables import (
        aligned,
        commit_delay_note,
        headline,
        knob_lines,
        status_table,
    )

    shown = in_ascii if ascii_only else str
    width = _terminal_size().columns if sys.stdout.isatty() else None
    click.echo(shown(status_table(frame, group, width)))
    if rows := [kafka.cells(frame, row) for row in kafka.partitions(frame) if not row.is_internal]:
        click.echo(
            shown("\n" + aligned([x.upper() for x in kafka.COLUMNS], rows, frozenset({"EPOCH"})))
        )
    if kafka.is_real(frame):
        note(shown(kafka.summary(frame)))
    knobs = knob_lines(frame.knobs, frame.load, frame.kind, commit_delay_note(frame))
    knobs += figure_lines(frame, group)
    knobs += return_lines(frame)
    if frame.emulation:
        from cluster.emulator.status.hardware import hardware_lines

        knobs += hardware_lines(frame, group)
    note(
        shown(
            "\n".join([headline(frame, group), *troubles(frame), *without_sequencer(frame), *knobs])
        )
    )
    for fault in frame.faults:
        if fault.left_ms is not None:
            note(shown(f"fault: {fault.text} ({fault.left_ms / 1000:.1f} s left)"))


def _gateway_timers(spec: ClusterSpec, frame: ClusterFrame) -> str:
    from cluster.emulator.status.tables import missing_brokers
    from cluster.services.etcd.peers import election_s

    parts = []
    if spec.elects_as_etcd:
        parts.append(f"election timeout {election_s(frame):g} s")
    if frame.brokers is not None:
        parts.append(f"broker session {spec.broker_session_ms / 1000:g} s")
        parts += missing_brokers(frame)
    return "; ".join(parts)


def _terminal_size() -> os.terminal_size:
    import shutil  # it loads three compression libraries

    return shutil.get_terminal_size()


def _verdicts(frame: ClusterFrame, group: int) -> dict[str, Any]:
    """Return what the JSON document has beside the frame."""
    from dataclasses import asdict

    from cluster.emulator.status.dlog import stopped
    from cluster.emulator.status.parts import leaders_by_part
    from cluster.emulator.status.readiness import spare_nodes

    found = ((part.node, frame.obstacle(part.node, group)) for part in frame.nodes)
    emulated = {}
    if frame.emulation:
        from cluster.emulator.status.hardware import hardware_document

        emulated["hardware"] = hardware_document(frame, group)
    return {
        **emulated,
        "leader": frame.leader(group),
        "leaders": frame.leaders(group),
        "leaders_by_part": leaders_by_part(frame),
        "healthy": frame.healthy(group),
        "learners": frame.learners(group),
        "obstacles": [{"node": node, "reason": why.value} for node, why in found if why],
        "may_fail": max(0, spare_nodes(frame, group)) if frame.kind.runs_raft else None,
        "lags": [asdict(lag) for part in frame.nodes if (lag := frame.lag(part.node, group))],
        "late": frame.late(group),
        "returns": [part.way_back.document() for part in frame.nodes if part.way_back],
        "stopped_logs": stopped(frame),
    }


def _watch(
    cluster: str | None, group: int, *, plain_lines: bool, ascii_only: bool, as_json: bool
) -> None:
    from cluster.common.exits import CommandError, Exit
    from cluster.emulator.local import find_run_dir
    from cluster.emulator.supervisor.control import refuse_other_version
    from dashboard.sources.live import LiveSource

    if as_json:
        raise CommandError(Exit.USAGE, "--watch cannot be used with --json")
    run_dir = find_run_dir(cluster)
    refuse_other_version(run_dir)
    source = LiveSource(run_dir, back_ms=0)
    try:
        lines = plain_lines or not sys.stdout.isatty()
        _follow(source, group, plain_lines=lines, ascii_only=ascii_only)
    finally:
        source.close()


def _follow(source: FrameSource, group: int, *, plain_lines: bool, ascii_only: bool) -> None:
    """Print until interrupted, or until the cluster is gone."""
    from cluster.emulator.status.narrator import narrate
    from cluster.emulator.status.symbols import in_ascii
    from dashboard.presenter.view import Size
    from dashboard.screen.film import Film

    if plain_lines:
        for _, line in narrate(_new_frames(source), group):
            click.echo(in_ascii(line) if ascii_only else line)
    else:
        width, height = _terminal_size()
        theme = "" if os.environ.get("NO_COLOR") else "dark"
        film = Film(Size(width, height - 1), theme=theme, group=group, ascii_only=ascii_only)
        for frame in _new_frames(source):
            click.echo(CLEAR + film(frame))
            time.sleep(1 - LOOK_S)
    note(source.problem or "")


def _new_frames(source: FrameSource) -> Iterator[ClusterFrame]:
    """Yield each frame as it comes, until no more will."""
    before = 0
    while source.problem is None:
        frame = source.latest()
        if frame is None or frame.sequence == before:
            time.sleep(LOOK_S)
            continue
        before = frame.sequence
        yield frame
