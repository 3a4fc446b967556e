"""`raftdeck status`: shows every node now, waits for a condition, or keeps showing (`--watch`).

With `--watch --plain`, or without a terminal, it prints the lines of `raftdeck replay` as they happen.
Otherwise it prints the main screen once a second.

A *frame* is the status of the whole cluster at one moment. *Gateways* serve etcd's or Kafka's API on each node.
*Services*, such as the schema registry, have one address for the whole cluster.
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

POLL_S: Final = 0.1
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
    from cluster.common.exits import CommandError, Exit

    options["ascii_only"] = options["ascii_only"] or not is_unicode(sys.__stdout__)
    if watch and wait:
        raise CommandError(Exit.USAGE, "--watch cannot be used with --wait")
    if watch:
        _watch(cluster, group, **options)
        return
    conditions = view.conditions.parse_conditions(wait) if wait else None
    target = attach(cluster)
    wait_error = None
    progress.step(f"waiting up to {timeout:g} s for {wait}" if wait else "waiting for the nodes")
    try:
        frame = target.frame() if conditions is None else target.wait_for(conditions, timeout)
    except CommandError as error:
        if error.exit_code is not Exit.NO_QUORUM:  # the code of a --wait that timed out
            raise
        wait_error = error  # raised after the status is printed, which shows what is missing
        frame = target.frame()
    _check_group(group, frame)
    if options["as_json"]:
        from cluster.emulator.status.servers import user_document

        print_json(user_document(frame) | _derived_fields(frame, group) | _gateway_fields(target))
    else:
        _print(frame, group, ascii_only=options["ascii_only"])
        _note_gateways(target, frame)
    if wait_error is not None:
        raise wait_error


def _gateway_fields(cluster: LocalCluster) -> dict[str, object]:
    """Return the JSON fields for the gateways' failover timing, the refused local users, and the services' health."""
    from cluster.common.files.refusals import read_refusals
    from cluster.emulator.local import outline_of

    outline = outline_of(cluster)  # a few settings, much faster to load than `cluster.spec`
    fields: dict[str, object] = {
        "realistic": outline.has_gateway and outline.realistic,
        "failover_ms": outline.failover_ms,
    }
    services = _probe_services(cluster) if outline.services else {}
    if refusals := read_refusals(cluster.run_dir):
        fields["refused"] = [refusal._asdict() for refusal in refusals]
    if services:
        fields["services"] = {name: health._asdict() for name, health in services.items()}
    return fields


def _note_gateways(cluster: LocalCluster, frame: ClusterFrame) -> None:
    """Print on stderr the gateways' timeouts, the services' health, and the local users that a port has refused."""
    from cluster.common.files.refusals import describe_refusals, read_refusals
    from cluster.emulator.local import outline_of

    outline = outline_of(cluster)  # a few settings, much faster to load than `cluster.spec`
    if outline.has_gateway:
        note(f"timers: {_gateway_timers(cluster.spec, frame)}")
    if outline.services:
        for name, health in _probe_services(cluster).items():
            note(f"{name}: {health.text}")
    for line in describe_refusals(read_refusals(cluster.run_dir)):
        note(line)


def _probe_services(cluster: LocalCluster) -> dict[str, Health]:
    """Ask each service of the cluster, such as the schema registry, whether it answers."""
    from cluster.services.common.listening import probe

    return {name: probe(cluster, name) for name in cluster.spec.services}


def _print(frame: ClusterFrame, group: int, *, ascii_only: bool) -> None:
    """Print the tables of nodes and Kafka partitions on stdout, and the summary and faults on stderr."""
    from cluster.emulator.status import kafka
    from cluster.emulator.status.symbols import in_ascii
    from cluster.emulator.status.tables import aligned, status_table

    to_charset = in_ascii if ascii_only else str
    width = _terminal_size().columns if sys.stdout.isatty() else None
    click.echo(to_charset(status_table(frame, group, width)))
    partitions = [partition for partition in kafka.partitions(frame) if not partition.is_internal]
    if partitions:
        headings = [column.upper() for column in kafka.COLUMNS]
        rows = [kafka.cells(frame, partition) for partition in partitions]
        click.echo(to_charset("\n" + aligned(headings, rows, frozenset({"EPOCH"}))))
    if kafka.is_real(frame):  # the nodes are real Kafka brokers
        note(to_charset(kafka.summary(frame)))
    note(to_charset("\n".join(_summary_lines(frame, group))))
    for fault in frame.faults:
        if fault.left_ms is not None:
            note(to_charset(f"fault: {fault.text} ({fault.left_ms / 1000:.1f} s left)"))


def _summary_lines(frame: ClusterFrame, group: int) -> list[str]:
    """Return the lines below the table: health, problems of logs, settings, metrics and emulated hardware."""
    from cluster.emulator.status.dlog import troubles, without_sequencer
    from cluster.emulator.status.figures import figure_lines, return_lines
    from cluster.emulator.status.tables import commit_delay_note, headline, knob_lines

    lines = [headline(frame, group), *troubles(frame), *without_sequencer(frame)]
    lines += knob_lines(frame.knobs, frame.load, frame.kind, commit_delay_note(frame))
    lines += figure_lines(frame, group)
    lines += return_lines(frame)  # nodes that are catching up, or have just done so
    if frame.emulation:
        from cluster.emulator.status.hardware import hardware_lines

        lines += hardware_lines(frame, group)
    return lines


def _gateway_timers(spec: ClusterSpec, frame: ClusterFrame) -> str:
    """Describe the timeouts that decide how long a client of etcd's or Kafka's API waits for a failover."""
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
    import shutil  # imported late, because it loads three compression libraries

    return shutil.get_terminal_size()


def _derived_fields(frame: ClusterFrame, group: int) -> dict[str, Any]:
    """Return the JSON fields that are computed from a frame, such as the leader and the healthy nodes."""
    from dataclasses import asdict

    from cluster.emulator.status.dlog import stopped
    from cluster.emulator.status.parts import leaders_by_part
    from cluster.emulator.status.readiness import spare_nodes

    # An obstacle is what keeps a running node from voting or storing entries.
    obstacles = ((member.node, frame.obstacle(member.node, group)) for member in frame.nodes)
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
        "obstacles": [
            {"node": node, "reason": reason.value} for node, reason in obstacles if reason
        ],
        # How many more nodes may fail while the group keeps a quorum and a possible leader.
        "may_fail": max(0, spare_nodes(frame, group)) if frame.kind.runs_raft else None,
        "lags": [asdict(lag) for member in frame.nodes if (lag := frame.lag(member.node, group))],
        # Running nodes whose status is overdue.
        "late": frame.late(group),
        # Each node's current or last catch-up.
        "returns": [member.way_back.document() for member in frame.nodes if member.way_back],
        "stopped_logs": stopped(frame),
    }


def _check_group(group: int, frame: ClusterFrame) -> None:
    from cluster.common.exits import CommandError, Exit

    if not 0 <= group < frame.groups:
        raise CommandError(Exit.USAGE, f"no group {group}; there are 0 to {frame.groups - 1}")


def _watch(
    cluster: str | None, group: int, *, plain_lines: bool, ascii_only: bool, as_json: bool
) -> None:
    """Run `status --watch`: follow a cluster until Ctrl-C, or until it stops."""
    from cluster.common.exits import CommandError, Exit
    from cluster.emulator.local import find_run_dir
    from cluster.emulator.supervisor.control import refuse_other_version
    from dashboard.sources.live import LiveSource

    if as_json:
        raise CommandError(Exit.USAGE, "--watch cannot be used with --json")
    run_dir = find_run_dir(cluster)
    refuse_other_version(run_dir)
    source = LiveSource(run_dir, back_ms=0)  # no past frames are needed
    try:
        plain_lines = plain_lines or not sys.stdout.isatty()
        _follow(source, group, plain_lines=plain_lines, ascii_only=ascii_only)
    finally:
        source.close()


def _follow(source: FrameSource, group: int, *, plain_lines: bool, ascii_only: bool) -> None:
    """Print a line for each change, or redraw the main screen once a second, until the cluster is gone."""
    from cluster.emulator.status.narrator import narrate
    from cluster.emulator.status.symbols import in_ascii
    from dashboard.presenter.view import Size
    from dashboard.screen.film import Film

    if plain_lines:
        for _, line in narrate(_new_frames(source, group), group):
            click.echo(in_ascii(line) if ascii_only else line)
    else:
        width, height = _terminal_size()
        theme = "" if os.environ.get("NO_COLOR") else "dark"
        # `Film` draws a frame as text. The last row stays free for the final newline, or the screen would scroll.
        film = Film(Size(width, height - 1), theme=theme, group=group, ascii_only=ascii_only)
        for frame in _new_frames(source, group):
            click.echo(CLEAR + film(frame))
            time.sleep(1 - POLL_S)
    note(source.problem or "")  # says why the frames have ended


def _new_frames(source: FrameSource, group: int) -> Iterator[ClusterFrame]:
    """Yield the newest frame whenever it changes, until the source has a problem, such as a stopped cluster."""
    last_sequence = 0
    while source.problem is None:
        frame = source.latest()
        if frame is None or frame.sequence == last_sequence:
            time.sleep(POLL_S)
            continue
        _check_group(group, frame)
        last_sequence = frame.sequence
        yield frame
