"""`raftdeck load`: writes and reads for a while, and reports rate and latency.

Outstanding operations are those that wait for an answer. A bulk is a batch of operations that are submitted together.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import check_output, open_output, text_of
from cluster.common.files.output_kinds import HISTORY
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach, why_no_quorum
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option, mode_option
from dashboard.cli.common.output import note, print_json

if TYPE_CHECKING:
    from cluster.client.api import Client
    from cluster.client.types import ReadMode
    from cluster.emulator.load.plan import LoadPlan
    from cluster.emulator.load.run import Load, LoadReport
    from cluster.emulator.load.workload import Workload
    from cluster.emulator.local import LocalCluster
    from cluster.testing.load.history import LoadHistory

KEYS_MAX: Final = 10_000_000
"""Their names are held in memory: 50 bytes each, 500 MB."""


@verb(
    "load",
    example="raftdeck load --seconds 10\nraftdeck load --ops 5000 --input ./photos --json\n"
    "raftdeck load --outstanding 1000 --bulk 250 --reads 90\n"
    "raftdeck load --rate 2000\n"
    "raftdeck load --history h.jsonl && raftdeck check h.jsonl",
)
@click.option(
    "--seconds", type=click.FloatRange(min=0.1), metavar="S", help="Stop after S seconds. [10]"
)
@click.option("--ops", type=click.IntRange(min=1), metavar="N", help="Stop after N operations.")
@click.option(
    "--rate",
    type=click.FloatRange(0.1, 1e6),
    metavar="N",
    help="Start N operations per second, however fast the answers come. [as many as possible]",
)
@click.option(
    "--outstanding",
    type=click.IntRange(1, 16_384),
    metavar="N",
    help="Operations that wait for an answer at the same time. [64; with --rate: as many as the cluster answers in time]",
)
@click.option(
    "--reads",
    type=click.IntRange(0, 100),
    metavar="%",
    help="Percentage of reads. They read keys of this run, so it begins with writes. [0; with --history: 50]",
)
@click.option(
    "--keys",
    type=click.IntRange(1, KEYS_MAX),
    default=10_000,
    metavar="N",
    help="How many different keys. [10000]",
)
@click.option(
    "--value-bytes",
    type=click.IntRange(min=0),
    default=1024,
    metavar="N",
    help="Size of each value. [1024]",
)
@click.option(
    "--input",
    "source",
    type=click.Path(path_type=Path),
    metavar="PATH",
    help="Take the values from the files of a directory, or from the lines of a file.",
)
@click.option(
    "--bulk",
    type=click.IntRange(1, 16_384),
    default=1,
    metavar="N",
    help="Submit N writes or N reads together, which is fastest. [1]",
)
@click.option(
    "--history",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Save every request and answer in FILE, for: raftdeck check FILE.",
)
@click.option(
    "--timeout", type=float, default=5.0, metavar="S", help="Seconds to wait for each answer. [5]"
)
@mode_option
@cluster_option
@json_option
def load(
    seconds: float | None,
    ops: int | None,
    *,
    rate: float | None,
    outstanding: int | None,
    reads: int | None,
    keys: int,
    value_bytes: int,
    source: Path | None,
    bulk: int,
    history: Path | None,
    timeout: float,
    mode: ReadMode | None,
    cluster: str | None,
    as_json: bool,
) -> None:
    """Write and read continuously; print the rate and the latency of acknowledged operations.

    Exits with 0 if the cluster acknowledged at least one operation, with 6 if it acknowledged none.

    It never changes your keys. It writes below /raftdeck/bench/, also with --input, and these keys stay.
    With --history each run uses new keys instead, so that `raftdeck check` knows every write to them.

    Without --rate, a new operation starts when an old one is answered. With --rate, operations start
    at fixed times. Their latency counts from these times, so it also shows how long an operation had
    to wait while the cluster was slow. Above the cluster's capacity, the load sends what the cluster
    takes, and counts the rest as not sent.

    Writes that wait for an answer hold about 256 MiB at most, and 16 MiB with --rate.
    """
    from cluster.emulator.load.plan import OUTSTANDING_MAX, LoadPlan
    from cluster.emulator.load.workload import OWN_PREFIX

    # An adaptive load limits its outstanding operations to what the cluster answers in time.
    is_adaptive = outstanding is None and rate is not None
    if outstanding is None:
        outstanding = 64 if rate is None else OUTSTANDING_MAX
    if reads is None:
        reads = 0 if history is None else 50  # a history without reads cannot be checked
    if seconds is None and ops is None:
        seconds = 10.0
    _check_options(bulk, outstanding, history, source)
    target = _attach_own_nodes(cluster)
    workload = _workload(source, keys, value_bytes)
    with _recorded(history) as recorder, target.client() as client:
        plan = LoadPlan(
            workload.below(OWN_PREFIX if recorder is None else recorder.prefix),
            outstanding,
            reads,
            seconds,
            ops,
            timeout,
            bulk=bulk,
            rate=rate,
            mode=mode,
            is_adaptive=is_adaptive,
        )
        report = _run_and_print(target, client, plan, recorder, as_json=as_json)
    if not report.acked:
        reason = why_no_quorum(target, report.last_error or "no answer")
        raise CommandError(Exit.NO_QUORUM, f"nothing was acknowledged: {reason}")


def _check_options(bulk: int, outstanding: int, history: Path | None, source: Path | None) -> None:
    """Raise `CommandError` if --bulk exceeds --outstanding, or if the history file cannot be written."""
    if bulk > outstanding:
        raise CommandError(
            Exit.USAGE,
            f"--bulk {bulk} is more than --outstanding {outstanding}; raise --outstanding",
        )
    if history is not None:
        check_output(history, HISTORY, [source] if source else [])  # must not overwrite --input


def _attach_own_nodes(name: str | None) -> LocalCluster:
    """Connect to a running cluster. Raises `CommandError` if its nodes are real etcd servers (`--server`)."""
    cluster = attach(name)
    if cluster.spec.server and cluster.spec.etcd:
        raise CommandError(
            Exit.USAGE, "load does not run on a real server; for etcd, use: raftdeck tune --load on"
        )
    return cluster


def _run_and_print(
    cluster: LocalCluster,
    client: Client,
    plan: LoadPlan,
    history: LoadHistory | None,
    *,
    as_json: bool,
) -> LoadReport:
    """Run the load, and print its report. After Ctrl-C, print the report so far and end the command."""
    from cluster.emulator.load.run import Interrupted, Load

    running = Load(client, plan, history)
    try:
        report = running.run(partial(_tick, running, plan, history))
    except Interrupted as interruption:
        _print(interruption.report, cluster, as_json=as_json)
        raise click.exceptions.Exit(int(Exit.INTERRUPTED)) from None
    _print(report, cluster, as_json=as_json)
    return report


@contextmanager
def _recorded(path: Path | None) -> Iterator[LoadHistory | None]:
    """Yield the recorder for `--history`, or None without that option.

    The file is flushed even if the load fails. The recorder keeps a write error in `failure`, which is raised here.
    """
    from cluster.testing.load.history import LoadHistory

    if path is None:
        yield None
        return
    with open_output(path, HISTORY, grows=True, tell=note) as file:
        history = LoadHistory(text_of(file))
        try:
            yield history
        finally:
            history.flush()
            note(f"history: raftdeck check {path}")
        if history.failure is not None:
            raise history.failure


def _workload(source: Path | None, keys: int, value_bytes: int) -> Workload:
    """Return the keys and values to write: those of `--input`, or generated ones."""
    from cluster.emulator.load.workload import WorkloadError, read_input, synthetic

    try:
        return synthetic(keys, value_bytes) if source is None else read_input(source)
    except WorkloadError as error:
        raise CommandError(Exit.USAGE, str(error)) from None


def _tick(run: Load, plan: LoadPlan, history: LoadHistory | None, seconds: float) -> None:
    """Flush the history and show the progress. If the history cannot be written, stop the load.

    The load calls this ten times a second, with the `seconds` since its start.
    """
    if history is not None:
        history.flush()
        if history.failure is not None:
            run.stop()
    rate = run.acked / seconds if seconds > 0 else 0
    # The load ends at whichever limit it reaches first, so the progress is the larger fraction.
    share_of_time = seconds / plan.seconds if plan.seconds else 0.0
    share_of_operations = run.acked / plan.operations if plan.operations else 0.0
    progress.step(
        f"{run.acked:,} acked, {rate:,.0f} ops/s", max(share_of_time, share_of_operations)
    )


def _emulation(cluster: LocalCluster, report: LoadReport) -> dict[str, str]:
    """Describe the emulated hardware and its bottleneck during the last seconds; empty without emulation.

    `host_problem` has a text if this computer was too slow for the emulation.
    """
    try:
        frame = cluster.frame()  # the cluster's current status
    except (
        CommandError
    ):  # the cluster has gone down, but the load's results are still worth printing
        return {}
    if frame.emulation is None:
        return {}
    from cluster.emulator.status.figures import Figures
    from cluster.emulator.status.hardware import described, limit_phrases

    measured = Figures(p50_ms=report.p50_ms, at_client=True, user_bytes_per_s=report.mb_per_s * 1e6)
    return {
        "hardware": described(frame.knobs),
        "limit": "; ".join(limit_phrases(frame, measured)),
        "host_problem": frame.emulation.host_problem,
    }


def _unsent_line(report: LoadReport) -> str:
    """Explain why some operations of `--rate` were never sent."""
    from cluster.emulator.load.plan import OUTSTANDING_MAX

    line = f"{report.unsent:,} more were not sent: --rate is above what this run could reach"
    # Name --outstanding only if the user can still raise it.
    if report.outstanding < OUTSTANDING_MAX:
        return f"{line} with --outstanding {report.outstanding}"
    return line


def _print(report: LoadReport, cluster: LocalCluster | None = None, *, as_json: bool) -> None:
    """Print throughput and latency on stdout, and the details on stderr."""
    from dashboard.presenter.text import byte_rate

    emulated = _emulation(cluster, report) if cluster else {}
    if as_json:
        print_json(report.encode() | ({"emulated": emulated} if emulated else {}))
        return
    mb_per_s = report.mb_per_s
    rate = f"{mb_per_s:,.2f} MB/s" if mb_per_s >= 1 else byte_rate(mb_per_s * 1e6)
    click.echo(
        f"{report.ops_per_s:,.0f} ops/s, {rate} acknowledged{' (emulated)' if emulated else ''}"
    )
    if report.p50_ms is not None and report.p99_ms is not None and report.max_ms is not None:
        click.echo(
            f"latency p50 {report.p50_ms:.2f} ms, p99 {report.p99_ms:.2f} ms,"
            f" longest {report.max_ms:.1f} ms"
        )
    note(
        f"{report.acked:,} of {report.operations:,} operations acknowledged in {report.seconds:.1f} s:"
        f" {report.workload}"
    )
    # After a definite error the operation had no effect; after an indefinite one it may have had.
    note(f"{report.definite:,} failed, {report.indefinite:,} of unknown outcome")
    if emulated:
        note(f"emulated hardware: {emulated['hardware']}\nlimit: {emulated['limit']}")
    if report.unsent:
        note(_unsent_line(report))
    if report.last_error:
        note(f"last error: {report.last_error}")
