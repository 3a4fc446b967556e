"""`raftdeck replay`, `runs` and `mark`. A run is one recording of a cluster, and is named CLUSTER@NUMBER."""

import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from inspect import cleandoc
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import cluster_option, group_option, json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.recorded import RUN_HELP, find_place, open_recording, run_argument

if TYPE_CHECKING:
    from cluster.emulator.recording.reader import Recording, RunSummary

PAUSE_S_MAX: Final = 2.0
"""Longest wait between two lines of a replay: hours in which nothing happened are not waited for."""


_LINE_HELP = """A line: time, what, a mark per node, term, commit, words, cause → effect.
Marks: ^ leads  o follows  v candidate  , pre-vote  = frozen  x down  r starts
s is far behind  ? silent."""


@verb(
    "replay",
    example="raftdeck replay deck\nraftdeck replay deck@1 --speed 10\nraftdeck replay DIR --json",
)
@run_argument
@click.option(
    "--speed",
    type=click.FloatRange(0),
    default=0.0,
    metavar="X",
    help="1: original speed; 2: twice as fast; 0: without waiting. [0]",
)
@group_option
@json_option
def replay(run: str, speed: float, group: int, as_json: bool) -> None:
    """Print what happened in a recorded cluster: one line per event and per change of roles.

    {run_help}
    """
    from cluster.emulator.status.narrator import narrate

    with open_recording(run) as recording:
        lines = narrate(recording.frames_since(0), group)
        if as_json:
            _print_summary(recording, [line for _, line in lines])
            return
        for line in _paced(lines, speed):
            click.echo(line)


def _print_summary(recording: Recording, lines: list[str]) -> None:
    """Print the JSON output of `replay`."""
    print_json(
        {
            "schema": "raftdeck.replay/1",
            "cluster": recording.header.name,
            "run": recording.number,
            "frames": len(recording),
            "span_unix_ms": recording.span(),
            "events": [asdict(event) for event in recording.events()],
            "lines": lines,
        }
    )


def _paced(lines: Iterable[tuple[int, str]], speed: float) -> Iterator[str]:
    """Yield each line after the delay that it had in the recording, divided by `speed`. Speed 0 does not wait."""
    last_ms = None
    for unix_ms, line in lines:
        if speed and last_ms is not None:
            time.sleep(min(PAUSE_S_MAX, max(0, unix_ms - last_ms) / 1000 / speed))
        last_ms = unix_ms
        yield line


@verb("mark", example='raftdeck mark deploy begins\nraftdeck mark "load doubled" --cluster deck')
@cluster_option
@click.argument("words", nargs=-1, required=True)
@json_option
def mark(cluster: str | None, words: tuple[str, ...], *, as_json: bool) -> None:
    """Add a note to the events of a running cluster, and to its recording.

    The dashboard goes from mark to mark with ' and ".
    """
    from cluster.emulator.local import LocalCluster

    # Arguments may contain bytes that are not valid UTF-8; replace them.
    text = os.fsencode(" ".join(words)).decode(errors="replace")
    with LocalCluster.attach(cluster) as attached:
        event = attached.mark(text)
    if as_json:
        print_json({"schema": "raftdeck.mark/1"} | asdict(event))
    else:
        click.echo(f"{event.sequence}: {event.text}")


@verb_group("runs", example="raftdeck runs", default="ls")
def runs() -> None:
    """List, show and remove recordings."""


def _all_runs(cluster: str | None) -> list[tuple[str, Path, RunSummary]]:
    """Return the cluster's name, its data directory and the summary for each run of one cluster, or of all."""
    from cluster.common.files.known import known_clusters
    from cluster.emulator.recording.reader import list_recordings

    if cluster is not None:
        data_dir = find_place(cluster)[0]
        return [(cluster, data_dir, run) for run in list_recordings(data_dir)]
    found = []
    for name, data_dir in known_clusters():
        try:
            found += [(name, data_dir, run) for run in list_recordings(data_dir)]
        except CommandError as error:
            note(f"left out: {error}")
    return found


@verb("ls", example="raftdeck runs ls\nraftdeck runs ls deck --json")
@click.argument("cluster", shell_complete=completers.clusters, required=False)
@json_option
def ls(cluster: str | None, as_json: bool) -> None:
    """List the recorded runs of one cluster, or of all clusters."""
    from cluster.emulator.status.tables import aligned

    found = _all_runs(cluster)
    if as_json:
        print_json(
            {
                "schema": "raftdeck.runs/1",
                "runs": [_run_document(name, data_dir, run) for name, data_dir, run in found],
            }
        )
        return
    if not found:
        note("nothing is recorded; a cluster records unless it is started with --no-record")
        return
    rows = [
        [
            f"{name}@{run.number}",
            _utc_text(run.header.started_unix_ms),
            f"{run.bytes / 1e6:.1f}",
            str(data_dir),
        ]
        for name, data_dir, run in found
    ]
    click.echo(aligned(["RUN", "BEGAN (UTC)", "MB", "DATA"], rows, frozenset({"MB"})))


def _run_document(name: str, data_dir: Path, run: RunSummary) -> dict[str, Any]:
    """Return one run for the JSON output of `runs ls`."""
    return {
        "run": f"{name}@{run.number}",
        "data_dir": str(data_dir),
        "cluster_id": run.header.cluster_id,
        "started_unix_ms": run.header.started_unix_ms,
        "bytes": run.bytes,
        "files": [str(path) for path in run.paths],
    }


def _utc_text(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(unix_ms / 1000))


@verb("show", example="raftdeck runs show deck\nraftdeck runs show deck@1 --json")
@run_argument
@json_option
def show(run: str, as_json: bool) -> None:
    """Show a recorded run: its duration, its size, and the events by kind."""
    from collections import Counter

    with open_recording(run) as recording:
        span = recording.span()
        events = recording.events()
        kinds = dict(sorted(Counter(event.kind for event in events).items()))
        document = {
            "schema": "raftdeck.run/1",
            "cluster": recording.header.name,
            "cluster_id": recording.header.cluster_id,
            "run": recording.number,
            "started_unix_ms": recording.header.started_unix_ms,
            "span_unix_ms": span,
            "frames": len(recording),
            "events": kinds,
        }
    if as_json:
        print_json(document)
        return
    seconds = 0.0 if span is None else (span[1] - span[0]) / 1000
    click.echo(
        f"{document['cluster']}@{document['run']}: {seconds:,.1f} s from"
        f" {_utc_text(span[0] if span else 0)} UTC, {document['frames']:,} frames"
    )
    for kind, count in kinds.items():
        click.echo(f"  {count:>6,}  {kind}")


@verb("prune", example="raftdeck runs prune deck\nraftdeck runs prune deck --keep 0")
@click.argument("cluster", shell_complete=completers.clusters)
@click.option(
    "--keep", type=click.IntRange(0), default=1, metavar="N", help="Keep the N newest runs. [1]"
)
@json_option
def prune(cluster: str, keep: int, as_json: bool) -> None:
    """Remove old recordings of a cluster, never the one in progress."""
    from cluster.common.files.paths import DATA_LOCK_FILE, FileLock
    from cluster.emulator.recording.reader import list_recordings
    from cluster.emulator.recording.schema import RECORDING_DIRECTORY
    from cluster.emulator.recording.writer import delete_recordings

    data_dir, run_number = find_place(cluster)
    if run_number is not None:
        raise CommandError(
            Exit.USAGE, f"{cluster}: cannot remove a single run; give the cluster, and --keep N"
        )
    if data_dir.name == RECORDING_DIRECTORY:  # the user named the subdirectory with the recordings
        data_dir = data_dir.parent
    if not data_dir.is_dir():
        raise CommandError(Exit.USAGE, f"{data_dir}: give a cluster or its data directory")
    recorded = list_recordings(data_dir)
    if FileLock.is_held(data_dir / DATA_LOCK_FILE):
        keep = max(1, keep)  # the cluster runs, and writes the newest recording
    old_runs = recorded[: max(0, len(recorded) - keep)]
    delete_recordings(old_runs)
    freed = sum(run.bytes for run in old_runs)
    if as_json:
        kept = len(recorded) - len(old_runs)
        document = {"removed": len(old_runs), "kept": kept, "freed_bytes": freed}
        print_json({"schema": "raftdeck.pruned/1"} | document)
    else:
        click.echo(f"removed {len(old_runs)} of {len(recorded)} runs, {freed / 1e6:.1f} MB")


replay.help = cleandoc(replay.help or "").replace("{run_help}", RUN_HELP)
replay.help = f"{replay.help}\n\n\b\n{_LINE_HELP}"
for _verb in (ls, show, prune):
    runs.add_command(_verb)
