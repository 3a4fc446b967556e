"""`raftdeck bench`: runs benchmarks. Each one compares figures of the same run."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from cluster.exits import CommandError, Exit
from dashboard.cli.support import CONTEXT, LazyGroup, LazyVerb, json_option, note, print_json, verb

if TYPE_CHECKING:
    from cluster.bench.report import BenchReport

BENCHES: Final[Mapping[str, LazyVerb]] = {
    "replication": LazyVerb(
        "dashboard.cli.bench",
        "replication_command",
        "Compare the speed of a cluster with plain Python processes without Raft.",
    ),
    "wal": LazyVerb(
        "dashboard.cli.bench",
        "wal_command",
        "Measure what each optimisation of the write-ahead log gains on this disk.",
    ),
    "dashboard": LazyVerb(
        "dashboard.cli.bench",
        "dashboard_command",
        "Measure what the dashboard costs, and how fast it answers a key.",
    ),
    "failover": LazyVerb(
        "dashboard.cli.bench",
        "failover_command",
        "Measure how long no write succeeds when a leader fails or hands over.",
    ),
    "peers": LazyVerb(
        "dashboard.cli.bench",
        "peers_command",
        "Run the same faults on raftdeck, etcd and PySyncObj.",
    ),
    "sim": LazyVerb(
        "dashboard.cli.bench", "sim_command", "Count simulated clusters per minute and core."
    ),
    "check": LazyVerb(
        "dashboard.cli.check", "check_bench_command", "Measure how long `raftdeck check` takes."
    ),
    "compression": LazyVerb(
        "dashboard.cli.bench",
        "compression_command",
        "Measure the size and the time of lz4 and zstd, on text and on noise.",
    ),
    "cwal": LazyVerb(
        "dashboard.cli.bench",
        "cwal_command",
        "Write and read CWal files as CWal's own benchmark does.",
    ),
}
"""The benches there are. A new one is one line here and one command below."""

_data_option: Final = click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory for temporary files, on the disk to be measured. [the state directory]",
)


@click.group(
    "bench",
    cls=LazyGroup,
    verbs=BENCHES,
    context_settings=CONTEXT,
    epilog="\b\nExample:\n  raftdeck bench replication --quick",
)
def bench() -> None:
    """Measure speed. Exits with 0 if all goals are met, 1 if one is missed, 3 if one is unclear."""


def _node_counts(
    _ctx: click.Context, _param: click.Parameter, value: str | None
) -> tuple[int, ...] | None:
    """Take numbers of nodes, by commas; each once, in the order given."""
    if value is None:
        return None
    from node.config import NODES_MAX

    counts: dict[int, None] = {}
    for word in value.split(","):
        if not word.strip().isdecimal() or not 1 <= int(word) <= NODES_MAX:
            raise click.BadParameter(f"{word!r} is not a number from 1 to {NODES_MAX}")
        counts[int(word)] = None
    return tuple(counts)


@verb(
    "replication",
    example="raftdeck bench replication --quick\n"
    "raftdeck bench replication --nodes 3 --rounds 7 --json",
)
@click.option("--quick", is_flag=True, help="3 and 11 nodes, 3 short rounds: under 2 minutes.")
@click.option(
    "--nodes",
    callback=_node_counts,
    metavar="N,…",
    help="Cluster sizes to measure. [3,5,11; --quick: 3,11]",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 100),
    metavar="N",
    help="How often to repeat. [5; --quick: 3]",
)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 60),
    metavar="S",
    help="Seconds per measurement. [2; --quick: 1]",
)
@_data_option
@json_option
def replication_command(
    quick: bool, nodes: tuple[int, ...] | None, rounds: int | None, *, seconds: float | None,
    data: Path | None, as_json: bool,
) -> int:  # fmt: skip
    """Compare a cluster with the bare pipe: the same work without Raft.

    The bare pipe uses the same processes, disk writes and checksums, but no Raft. It shows the limit
    of Python on this machine. Goals with 3 nodes: 40 % of its operations and of its bytes.
    """
    from cluster.bench.replication import Settings, replication, table

    with _scratch(data) as directory:
        settings = Settings(
            directory=directory,
            nodes=nodes or ((3, 11) if quick else (3, 5, 11)),
            rounds=rounds or (3 if quick else 5),
            seconds=seconds or (1.0 if quick else 2.0),
            warm_seconds=0.3 if quick else 0.5,
        )
        report = replication(settings, note)
    return _conclude(report, table(report), as_json=as_json)


@verb("dashboard", example="raftdeck bench dashboard --quick")
@click.option("--quick", is_flag=True, help="Shorter windows, 40 keys, 3 rounds: under 2 minutes.")
@_data_option
@json_option
def dashboard_command(quick: bool, data: Path | None, *, as_json: bool) -> int:
    """Measure the dashboard with eleven nodes: CPU time, output, and delay after a key.

    The cluster runs at half load and at full load. The terminal has 120 × 36 cells. A second part
    compares the work of the nodes with five open dashboards and with none.
    """
    from cluster.bench.dashboard import Settings, dashboard, table

    with _scratch(data) as directory:
        settings = Settings(directory)
        if quick:
            settings = Settings(directory, full_s=3.0, window_s=8.0, keys=40, rounds=3, round_s=4.0)
        report = dashboard(settings, note)
    return _conclude(report, table(report), as_json=as_json)


@verb(
    "failover",
    example="raftdeck bench failover --rounds 10\nraftdeck bench failover --peers --json",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    default=50,
    metavar="N",
    help="How often to measure each case. [50]",
)
@click.option("--peers", is_flag=True, help="Also measure etcd (pip install '.[peers]').")
@_data_option
@json_option
def failover_command(rounds: int, peers: bool, data: Path | None, *, as_json: bool) -> int:
    """Kill, freeze, stall and replace the leader of three nodes, again and again.

    Prints the time from each event to the next acknowledged write, split into detection, election and
    first commit. Limits: half of the kills 60 ms; 90 % of the kills 150 ms, of the freezes 500 ms, and
    of the planned transfers 50 ms.
    """
    from cluster.bench.failover import Settings, failover, table

    with _scratch(data) as directory:
        report = failover(Settings(directory, rounds, peers), note)
    return _conclude(report, table(report), as_json=as_json)


@verb("peers", example="raftdeck bench peers --chaos\nraftdeck bench peers --chaos cloudflare-link")
@click.argument("names", nargs=-1, metavar="[SCENARIO]...")
@click.option(
    "--chaos", is_flag=True, help="Compare under faults. This is the only comparison so far."
)
@click.option(
    "--seed", "first", type=int, default=1, metavar="N", help="Seed of the scenarios. [1]"
)
@click.option(
    "--out", type=click.Path(path_type=Path), default="raftdeck-runs", metavar="DIR",
    help="Where each run gets its report. [raftdeck-runs]",
)  # fmt: skip
@json_option
def peers_command(
    names: tuple[str, ...], first: int, out: Path, *, chaos: bool, as_json: bool
) -> int:
    """Run eight scenarios on raftdeck, etcd and PySyncObj, with the same workload and judges.

    This takes ten minutes, and needs: pip install '.[peers]'
    """
    from cluster.bench.peers.chaos import SCENARIOS, compare, table

    if not chaos or not set(names) <= set(SCENARIOS):
        raise CommandError(Exit.USAGE, f"give --chaos, and none or some of: {', '.join(SCENARIOS)}")
    try:
        report = compare(names or SCENARIOS, first, out, note)
    except OSError as error:
        raise CommandError(Exit.UNFIT, str(error)) from None
    return _conclude(report, table(report), as_json=as_json)


@verb("sim", example="raftdeck bench sim --quick")
@click.option("--quick", is_flag=True, help="100 seeds a round, 3 rounds: under a minute.")
@json_option
def sim_command(quick: bool, *, as_json: bool) -> int:
    """Measure how many simulated clusters a core runs per minute.

    Each cluster has five nodes, runs for eight virtual seconds, and gets at least 60 operations and
    3 faults. Goal: 300 clusters per minute and core.
    """
    from cluster.bench.sim import Settings, sim, table

    report = sim(Settings(100, 3) if quick else Settings(), note)
    return _conclude(report, table(report), as_json=as_json)


def _policies(
    _ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]
) -> tuple[str, ...]:
    """Take log policies as `up --wal` does."""
    from wal.policy import policy_of_text

    for text in values:
        try:
            policy_of_text(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None
    return values


@verb(
    "wal",
    example="raftdeck bench wal --quick\n"
    "raftdeck bench wal --policy io=direct,driver=pipeline --peers --svg wal.svg",
)
@click.option("--quick", is_flag=True, help="Fewer sizes and rounds, no 4 GiB: under 2 minutes.")
@click.option(
    "--rounds",
    type=click.IntRange(1, 100),
    metavar="N",
    help="How often to repeat. [5; --quick: 3]",
)
@click.option(
    "--policy",
    "policies",
    multiple=True,
    callback=_policies,
    metavar="POLICY",
    help="Measure this policy as well (docs/wal.md); may be given more than once.",
)
@click.option(
    "--peers", is_flag=True, help="Also measure SQLite, LMDB and RocksDB, if they are installed."
)
@click.option(
    "--svg",
    type=click.Path(path_type=Path, dir_okay=False, writable=True),
    help="Write the charts to this file.",
)
@_data_option
@json_option
def wal_command(
    quick: bool, rounds: int | None, policies: tuple[str, ...], *, peers: bool, svg: Path | None,
    data: Path | None, as_json: bool,
) -> int:  # fmt: skip
    """Measure the write-ahead log: each optimisation alone, and all together.

    Prints the claims of the BookKeeper workshop and of CWal beside what was measured here. Goals: 30
    times as fast as the naive log (1,000 records of 1 KiB), and 85 % and 90 % of the speed of the raw
    disk with blocks of 64 KiB and 1 MiB.
    """
    from cluster.bench.wal import Settings, wal
    from cluster.bench.wal_charts import drawn, save_svg

    if svg is not None and not svg.absolute().parent.is_dir():  # known before minutes are spent
        raise CommandError(Exit.USAGE, f"--svg {svg}: its directory does not exist")
    with _scratch(data) as directory:
        settings = Settings(directory, quick, rounds or (3 if quick else 5), policies, peers)
        report = wal(settings, note)
    if svg is not None:
        try:
            save_svg(report, svg)
        except OSError as error:
            raise CommandError(Exit.UNFIT, f"{svg}: {error.strerror}") from None
    colour = not as_json and sys.stdout.isatty() and "NO_COLOR" not in os.environ
    return _conclude(report, "" if as_json else drawn(report, colour=colour), as_json=as_json)


@verb("compression", example="raftdeck bench compression --quick --input ./logs")
@click.option("--quick", is_flag=True, help="8 MB per measurement, 3 rounds: under 2 minutes.")
@click.option(
    "--input",
    "source",
    type=click.Path(exists=True, path_type=Path),
    help="A file, or a directory of files. [the sources of the running Python]",
)
@_data_option
@json_option
def compression_command(
    quick: bool, source: Path | None, data: Path | None, *, as_json: bool
) -> int:
    """Measure how much space compression saves, and how much time it takes.

    Writes batches of 64 KiB and 1 MiB to a log. Goals: the input shrinks to half its size, noise does
    not grow, and noise takes at most a quarter of the time that the input takes.
    """
    from cluster.bench.compression import Settings, compression, table

    with _scratch(data) as directory:
        settings = Settings(directory, source)
        if quick:
            settings = Settings(directory, source, rounds=3, megabytes=8)
        report = compression(settings, note)
    return _conclude(report, table(report), as_json=as_json)


@verb("cwal", example="raftdeck bench cwal --quick")
@click.option("--quick", is_flag=True, help="3 rounds, 16 MB to read: under 2 minutes.")
@_data_option
@json_option
def cwal_command(quick: bool, data: Path | None, *, as_json: bool) -> int:
    """Measure how fast raftdeck writes and reads CWal files.

    Writes 1,000 entries of 1,000 bytes. Goal: asynchronous appends take a tenth of the time of
    appends that are synced one by one.
    """
    from cluster.bench.cwal import Settings, cwal, table

    with _scratch(data) as directory:
        settings = Settings(directory, 3, 16) if quick else Settings(directory)
        report = cwal(settings, note)
    return _conclude(report, table(report), as_json=as_json)


def _conclude(report: BenchReport, rows: str, *, as_json: bool) -> int:
    """Print a report; return the exit code."""
    if as_json:
        print_json(report.document())
    else:
        click.echo(rows)
        click.echo()
        for line in report.ratio_lines():
            click.echo(line)
        note(report.machine_line())
    return int(report.exit_code)


@contextlib.contextmanager
def _scratch(data: Path | None) -> Iterator[Path]:
    """Give a new directory below `data` (or the state directory); it is gone afterwards."""
    from cluster.paths import default_data_dir

    parent = (data or default_data_dir("x").parent.parent).absolute()
    try:
        parent.mkdir(parents=True, exist_ok=True)
        directory = Path(tempfile.mkdtemp(prefix="bench-", dir=parent))
    except OSError as error:
        raise CommandError(
            Exit.UNFIT, f"{parent}: {error.strerror}; give --data another directory"
        ) from None
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
