"""`raftdeck bench`: runs benchmarks. Each one compares figures of the same run."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.system.exits import CommandError, Exit, is_interrupt
from dashboard.cli.common.support import (
    CONTEXT,
    LazyGroup,
    LazyVerb,
    json_option,
    note,
    on_option,
    print_json,
    verb,
)
from node.config import NODES_MAX
from node.limits import MIB
from wal.common.quantities import read_whole, unit_in_name

if TYPE_CHECKING:
    from cluster.bench.page import Section
    from cluster.bench.report import BenchReport

BENCHES: Final[Mapping[str, LazyVerb]] = {
    "replication": LazyVerb(
        "dashboard.cli.measure.bench",
        "replication_command",
        "Compare the speed of a cluster with plain Python processes without Raft.",
    ),
    "start": LazyVerb(
        "dashboard.cli.measure.bench_start",
        "start_command",
        "Measure how long clusters, nodes and commands take to start.",
    ),
    "smr-vs-wal": LazyVerb(
        "dashboard.cli.measure.bench",
        "paper_command",
        "Measure the tables of the throughput paper.",
    ),
    "engines": LazyVerb(
        "dashboard.cli.measure.bench_etcd",
        "engines_command",
        "Measure the storage engines and their paper.",
    ),
    "etcd": LazyVerb(
        "dashboard.cli.measure.bench_etcd",
        "etcd_command",
        "Measure etcd's API, and a million keys.",
    ),
    "kubernetes": LazyVerb(
        "dashboard.cli.measure.bench_kubernetes",
        "kubernetes_command",
        "Run kube-apiserver on etcd and on each engine.",
    ),
    "kafka": LazyVerb(
        "dashboard.cli.measure.bench_kafka", "kafka_command", "Measure the Kafka brokers."
    ),
    "guests": LazyVerb(
        "dashboard.cli.measure.bench_guests", "guests_command", "Measure the nodes of `test --bin`."
    ),
    "dlog": LazyVerb(
        "dashboard.cli.measure.bench_dlog", "dlog_command", "Measure the distributed log."
    ),
    "exactly-once": LazyVerb(
        "dashboard.cli.measure.bench_dlog",
        "exactly_once_command",
        "Measure what idempotence and transactions cost.",
    ),
    "skew": LazyVerb(
        "dashboard.cli.measure.bench_dlog",
        "skew_command",
        "Count the anomalies of transactions if clocks differ.",
    ),
    "analytics": LazyVerb(
        "dashboard.cli.measure.bench_dlog", "analytics_command", "Measure SQL over logs."
    ),
    "ids": LazyVerb(
        "dashboard.cli.measure.bench_dlog",
        "ids_command",
        "Measure the sparse counter and Snowflake ids.",
    ),
    "scale": LazyVerb(
        "dashboard.cli.measure.bench",
        "scale_command",
        "Predict the speed on real hosts, up to 101 nodes.",
    ),
    "wal": LazyVerb(
        "dashboard.cli.measure.bench",
        "wal_command",
        "Measure what each optimisation of the write-ahead log gains on this disk.",
    ),
    "dashboard": LazyVerb(
        "dashboard.cli.measure.bench",
        "dashboard_command",
        "Measure what the dashboard costs, and how fast it answers a key.",
    ),
    "failover": LazyVerb(
        "dashboard.cli.measure.bench",
        "failover_command",
        "Measure how long no write succeeds when a leader fails or hands over.",
    ),
    "peers": LazyVerb(
        "dashboard.cli.measure.bench",
        "peers_command",
        "Run the same faults on raftdeck, etcd and PySyncObj.",
    ),
    "sim": LazyVerb(
        "dashboard.cli.measure.bench",
        "sim_command",
        "Count simulated clusters per minute and core.",
    ),
    "check": LazyVerb(
        "dashboard.cli.testing.check",
        "check_bench_command",
        "Measure how long `raftdeck check` takes.",
    ),
    "compression": LazyVerb(
        "dashboard.cli.measure.bench",
        "compression_command",
        "Measure the size and the time of lz4 and zstd, on text and on noise.",
    ),
    "cwal": LazyVerb(
        "dashboard.cli.measure.bench",
        "cwal_command",
        "Write and read CWal files as CWal's own benchmark does.",
    ),
}
"""All benches. A new one needs an entry here and a command."""

data_option: Final = click.option(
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
    """Measure speed. Exits with 1 only if a result is wrong, and never for a slow machine."""


def _numbers_option(name: str, most: int, text: str) -> Callable[[Any], Any]:
    """Return an option for numbers with commas between them. Its value is sorted, and has each once."""

    def parse(_ctx: click.Context, _param: click.Parameter, value: str | None) -> tuple[int, ...]:
        return () if value is None else tuple(sorted(set(map(number_of, value.split(",")))))

    def number_of(word: str) -> int:
        with contextlib.suppress(ValueError):
            if 1 <= (number := read_whole(word, unit_in_name(name))) <= most:
                return number
        raise click.BadParameter(f"{word!r} is not a number from 1 to {most}")

    return click.option(name, callback=parse, metavar="N,…", help=text)


def _amount_option(name: str, least: float, most: float, text: str) -> Callable[[Any], Any]:
    def check(_ctx: click.Context, _param: click.Parameter, value: float | None) -> float | None:
        if value is not None and not least <= value <= most:  # this also refuses nan
            raise click.BadParameter(f"{value:g} is not a number from {least:g} to {most:g}")
        return value

    return click.option(name, type=float, callback=check, metavar="X", help=text)


def new_file(_ctx: click.Context, _param: click.Parameter, path: Path | None) -> Path | None:
    """Refuse a file that cannot be written, before minutes are spent."""
    if path is not None and not (path.parent.is_dir() and os.access(path.parent, os.W_OK)):
        raise click.BadParameter(f"{path}: its directory does not exist, or is not writable")
    return path


def only_given(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that have a value."""
    return {name: value for name, value in options.items() if value}


html_option: Final = click.option(
    "--html", type=click.Path(path_type=Path, dir_okay=False, writable=True), callback=new_file,
    help="Also write a report with charts to this file.",
)  # fmt: skip
rounds_option: Final = click.option(
    "--rounds",
    type=click.IntRange(1, 100),
    metavar="N",
    help="How often to repeat. [5; --quick: 3]",
)


@verb(
    "replication",
    example="raftdeck bench replication --quick\n"
    "raftdeck bench replication --only matrix --nodes 3,5 --value-bytes 4096\n"
    "raftdeck bench replication --peers --html speed.html --json > speed.json",
)
@click.option("--quick", is_flag=True, help="Only `goals`, 3 nodes, short rounds: a minute.")
@click.option(
    "--only", "parts", multiple=True, metavar="PART",
    type=click.Choice(("goals", "matrix", "written", "state", "start", "peers")),
    help="Run only this part; may be given more than once.",
)  # fmt: skip
@click.option("--peers", is_flag=True, help="Add the part `peers` (needs the extra `peers`).")
@_numbers_option("--nodes", NODES_MAX, "Cluster sizes in `goals` and `matrix`. [1,3,5,7,9,11]")
@_numbers_option("--value-bytes", MIB, "Value sizes in `matrix`. [100,1024,16384,1048576]")
@_numbers_option("--outstanding", 10_000, "Outstanding operations in `matrix`. [1,64,1000]")
@rounds_option
@_amount_option(
    "--seconds", 0.1, 60, "Length of a turn; in `matrix` an eighth of it. [2; --quick: 1]"
)
@on_option("our nodes")
@html_option
@data_option
@json_option
def replication_command(
    *, quick: bool, peers: bool, html: Path | None, data: Path | None, as_json: bool, **options: Any
) -> int:
    """Compare a cluster with the bare pipe: the same work without Raft.

    The bare pipe uses the same processes, disk writes and checksums. It shows the limit of Python on
    this machine. All parts together take about 25 minutes, and need 30 GB of free disk space.

    \b
    goals    small values, large values, latency and reads, with goals
    matrix   all combinations of nodes, value sizes and outstanding operations
    written  bytes written per user byte
    state    a state of 1 GiB beside one of 64 MiB
    start    the time until 11 new nodes acknowledge a put
    peers    etcd and PySyncObj
    """  # noqa: D301 - click needs the character
    from cluster.bench.replication.page import sections
    from cluster.bench.replication.run import Settings, replication

    with scratch(data) as directory:
        settings = (
            Settings(directory, ("goals", "matrix")) if options["on"] else Settings(directory)
        )
        if quick:
            settings = Settings(directory, ("goals",), (3,), rounds=3, seconds=1.0)
        settings = replace(settings, **only_given(options))
        if peers:
            settings = replace(settings, parts=(*settings.parts, "peers"))
        if "matrix" not in settings.parts and (options["value_bytes"] or options["outstanding"]):
            raise CommandError(Exit.USAGE, "--value-bytes and --outstanding need --only matrix")
        report = replication(settings, note)
    return conclude_page(report, sections(report), html, as_json=as_json)


@verb(
    "smr-vs-wal",
    example="raftdeck bench smr-vs-wal --quick --dash\nraftdeck bench smr-vs-wal --html paper.html",
)
@click.option("--quick", is_flag=True, help="3 and 5 nodes, 3 rounds: under 2 minutes.")
@click.option("--dash", is_flag=True, help="Draw the curves while they are measured.")
@click.option("--programs", is_flag=True, help="Only run the paper's two programs: a second.")
@_numbers_option("--nodes", NODES_MAX, "Cluster sizes; verdicts need 3 and 11. [3,5,7,9,11]")
@rounds_option
@_amount_option("--seconds", 0.1, 30, "Length of a turn. [0.4]")
@html_option
@data_option
@json_option
def paper_command(
    *, quick: bool, dash: bool, programs: bool, html: Path | None, data: Path | None, **options: Any
) -> int:
    """Measure what the throughput paper claims (docs/reference/sources.md).

    It says that write-ahead logs (WAL) scale better than state machine replication (SMR). This measures
    independent logs, replication with a sync per entry, and replication with group commit. It prints the
    paper's nine tables beside the results, and a verdict on each sentence of its conclusion. It takes
    about 5 minutes, and needs 30 GB of free disk space.
    """
    from cluster.bench.claims.page import as_section
    from cluster.bench.paper.run import Settings, smr_vs_wal
    from cluster.bench.paper.tables import sections
    from dashboard.cli.everyday.dash import look_of, require_terminal

    as_json = options.pop("as_json")
    with scratch(data) as directory:
        settings = Settings(directory, (3, 5), 3) if quick else Settings(directory)
        settings = Settings(directory, ()) if programs else replace(settings, **only_given(options))
        if dash and not programs:
            from dashboard.screen.paper import PaperApp

            require_terminal("leave out --dash")
            look = look_of(ascii_only=False, light=False, hz=None, data_dir=None)
            report = PaperApp(look).show(settings, note)
        else:
            report = smr_vs_wal(settings, note)
    needs = "The paper compares 3 with 11 nodes: add --nodes 3,7,11"
    is_comparable = (settings.nodes[:1], settings.nodes[-1:]) == ((3,), (11,))
    judged = report if is_comparable else replace(report, rows=report.section("programs"))
    found = [*sections(report), as_section("smr-vs-wal", judged, needs)]
    return conclude_page(report, found, html, as_json=as_json)


@verb(
    "scale",
    example="raftdeck bench replication --only matrix --json > speed.json\n"
    "raftdeck bench scale speed.json --network-gbit 10",
)
@click.argument("path", metavar="REPORT", type=click.Path(path_type=Path, dir_okay=False))
@_numbers_option("--nodes", 101, "Cluster sizes to predict. [3,5,11,21,51,101]")
@_amount_option("--network-gbit", 1, 1e4, "Network of a host, in Gb/s. [25]")
@_amount_option("--disk-mb-per-s", 1, 1e6, "Disk of a host. [2000]")
@html_option
@json_option
def scale_command(
    path: Path, nodes: tuple[int, ...], html: Path | None, *, as_json: bool, **hosts: Any
) -> int:
    """Predict the speed of clusters in which each node has its own host.

    Fits a model of costs to a REPORT of `bench replication --json`, and checks it on loads that were not
    fitted. Then runs the simulator with these costs. docs/reference/replication.json is such a report.
    """
    from cluster.bench.scale.run import NODES, Hosts, scale, sections

    if html is not None and html.resolve() == path.resolve():
        raise CommandError(
            Exit.USAGE, f"--html {html} would overwrite the report; name another file"
        )
    report = scale(path, Hosts(**only_given(hosts)), nodes or NODES, note)
    return conclude_page(report, sections(report), html, as_json=as_json)


@verb("dashboard", example="raftdeck bench dashboard --quick")
@click.option("--quick", is_flag=True, help="Shorter windows, 40 keys, 3 rounds: under 2 minutes.")
@data_option
@json_option
def dashboard_command(quick: bool, data: Path | None, *, as_json: bool) -> int:
    """Measure the dashboard with eleven nodes: CPU time, output, and delay after a key.

    The cluster runs at half load and at full load. The terminal has 120 × 36 cells. A second part
    compares the work of the nodes with five open dashboards and with none.
    """
    from cluster.bench.dashboard.run import Settings, dashboard, sections

    with scratch(data) as directory:
        settings = Settings(directory)
        if quick:
            settings = Settings(directory, full_s=3.0, window_s=8.0, keys=40, rounds=3, round_s=4.0)
        report = dashboard(settings, note)
    return conclude_page(report, sections(report), None, as_json=as_json)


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
@click.option("--peers", is_flag=True, help="Also measure etcd (needs the extra `peers`).")
@data_option
@json_option
def failover_command(rounds: int, peers: bool, data: Path | None, *, as_json: bool) -> int:
    """Kill, freeze, stall and replace the leader of three nodes, again and again.

    Prints the time from each event to the next acknowledged write, split into detection, election and
    first commit. Goals: half of the kills 60 ms; 90 % of the kills 150 ms, of the freezes 500 ms, and
    of the planned transfers 50 ms.
    """
    from cluster.bench.failover.run import Settings, failover, sections

    with scratch(data) as directory:
        report = failover(Settings(directory, rounds, peers), note)
    return conclude_page(report, sections(report), None, as_json=as_json)


@verb("peers", example="raftdeck bench peers --chaos\nraftdeck bench peers --chaos cloudflare-link")
@click.argument("names", nargs=-1, metavar="[SCENARIO]...")
@click.option(
    "--chaos", is_flag=True, help="Compare under faults. For speed: bench replication --peers."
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

    This takes ten minutes, and needs the extra `peers`.
    """
    from cluster.bench.peers.chaos import SCENARIOS, compare, sections

    if not chaos or not set(names) <= set(SCENARIOS):
        raise CommandError(Exit.USAGE, f"give --chaos, and none or some of: {', '.join(SCENARIOS)}")
    try:
        report = compare(names or SCENARIOS, first, out, note)
    except OSError as error:
        raise CommandError(Exit.UNFIT, str(error)) from None
    return conclude_page(report, sections(report), None, as_json=as_json)


@verb("sim", example="raftdeck bench sim --quick")
@click.option("--quick", is_flag=True, help="100 seeds a round, 3 rounds: about three minutes.")
@rounds_option
@on_option("the seeds")
@json_option
def sim_command(quick: bool, on: str, *, rounds: int | None, as_json: bool) -> int:
    """Measure how many simulated clusters a core runs per minute.

    Each cluster has five nodes, runs for eight virtual seconds, and gets at least 60 operations and
    3 faults. Goal: 300 clusters per minute and core.
    """
    from cluster.bench.sim import Settings, sections, sim

    settings = Settings(100, 3) if quick else Settings()
    report = sim(replace(settings, on=on, rounds=rounds or settings.rounds), note)
    return conclude_page(report, sections(report), None, as_json=as_json)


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
@rounds_option
@click.option(
    "--policy",
    "policies",
    multiple=True,
    callback=_policies,
    metavar="POLICY",
    help="Measure this policy as well (docs/explanation/wal.md); may be given more than once.",
)
@click.option(
    "--peers", is_flag=True, help="Also measure SQLite, LMDB and RocksDB, if they are installed."
)
@click.option(
    "--svg",
    type=click.Path(path_type=Path, dir_okay=False, writable=True),
    callback=new_file,
    help="Write the charts to this file.",
)
@data_option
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
    from cluster.bench.wal.charts import drawn, save_svg
    from cluster.bench.wal.run import Settings, wal

    with scratch(data) as directory:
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
@data_option
@json_option
def compression_command(
    quick: bool, source: Path | None, data: Path | None, *, as_json: bool
) -> int:
    """Measure how much space compression saves, and how much time it takes.

    Writes batches of 64 KiB and 1 MiB to a log. Goals: the input shrinks to half its size, noise does
    not grow, and noise takes at most a quarter of the time that the input takes.
    """
    from cluster.bench.wal.compression import Settings, compression, sections

    with scratch(data) as directory:
        settings = Settings(directory, source)
        if quick:
            settings = Settings(directory, source, rounds=3, megabytes=8)
        report = compression(settings, note)
    return conclude_page(report, sections(report), None, as_json=as_json)


@verb("cwal", example="raftdeck bench cwal --quick")
@click.option("--quick", is_flag=True, help="3 rounds, 16 MB to read: under 2 minutes.")
@data_option
@json_option
def cwal_command(quick: bool, data: Path | None, *, as_json: bool) -> int:
    """Measure how fast raftdeck writes and reads CWal files.

    Writes 1,000 entries of 1,000 bytes. Goal: asynchronous appends take a tenth of the time of
    appends that are synced one by one.
    """
    from cluster.bench.wal.cwal import Settings, cwal, sections

    with scratch(data) as directory:
        settings = Settings(directory, 3, 16) if quick else Settings(directory)
        report = cwal(settings, note)
    return conclude_page(report, sections(report), None, as_json=as_json)


def conclude_page(
    report: BenchReport, sections: Sequence[Section], html: Path | None, *, as_json: bool
) -> int:
    """Print a report, and write it as HTML if a file is given; return the exit code."""
    from cluster.bench.page import as_html, as_text

    code = _conclude(
        report, as_text(sections, shutil.get_terminal_size((200, 0)).columns), as_json=as_json
    )
    if html is not None:
        try:
            html.write_text(as_html(report, sections), encoding="utf-8")
        except OSError as error:
            raise CommandError(Exit.UNFIT, f"{html}: {error.strerror}") from None
        note(f"report: {html}")
    return code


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
        if any(one.holds is False and not one.is_check for one in report.ratios):
            note("Speed depends on the machine, so a missed goal is not an error.")
    if wrong := [one.name for one in report.ratios if one.is_wrong]:
        note(f"a result is wrong: see {', '.join(wrong)}")
    return int(report.exit_code)


@contextlib.contextmanager
def scratch(data: Path | None) -> Iterator[Path]:
    """Give a new directory below `data` (or the state directory); it is gone afterwards."""
    from cluster.system.paths import default_data_dir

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
    except BaseException as error:
        if is_interrupt(error):
            note("interrupted: there is no report")
        raise
    finally:
        shutil.rmtree(directory, ignore_errors=True)
