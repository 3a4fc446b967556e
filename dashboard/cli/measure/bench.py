"""`raftdeck bench` and `raftdeck dlog lab`: the help and the options of each bench.

Each command passes its options to `execute`, where they become fields of the bench's class. `sections` lays out the
report. `quick` holds the fields' defaults under `--quick`; `least_s` is the minimum time for measuring a rate.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from cluster.common.exits import UsageError
from cluster.common.files.output_kinds import CHART
from dashboard.cli.common.commands import LazyVerb, Verb, verb, verb_group
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import note
from dashboard.cli.common.output_option import output_option
from dashboard.cli.measure.execution import conclude, execute, only_given
from dashboard.cli.measure.options import (
    amount_option,
    choices_option,
    count_option,
    flag,
    html_option,
    html_report_options,
    numbers_option,
    open_to_option,
    parts_option,
    read_policies,
    report_options,
    rounds_option,
    seconds_option,
)
from node.config import ENGINES, ENGINES_WITHOUT_GO, GUESTS_MAX, NODES_MAX
from node.dlog.copysets import RULES
from node.limits import MIB

BENCHES: Final[dict[str, LazyVerb]] = {}
"""All benches, in the order of this file."""


def _bench(name: str, summary: str, *examples: str) -> Callable[[Callable[..., int]], Verb]:
    """Return a decorator that makes a function the command `raftdeck bench NAME`, and lists it in `BENCHES`.

    Each example is either the arguments of this bench, or a whole command that begins with "raftdeck".
    """
    lines = [
        example if example.startswith("raftdeck") else f"raftdeck bench {name} {example}"
        for example in examples
    ]

    def declare(function: Callable[..., int]) -> Verb:
        BENCHES[name] = LazyVerb(__name__, function.__name__, summary)
        return verb(name, example="\n".join(map(str.strip, lines)))(function)

    return declare


@_bench(
    "replication",
    "Compare the speed of a cluster with plain Python processes without Raft.",
    "--quick",
    "--only matrix --nodes 3,5 --value-bytes 4096",
    "--only writers",
    "--only hardware",
    "--row disk-large --duration 600",
    "--peers --html speed.html --json > speed.json",
)
@flag("--quick", "Only `goals`, 3 nodes, short rounds: a minute.")
@click.option(
    "--only",
    "parts",
    multiple=True,
    metavar="PART",
    type=click.Choice(
        ("goals", "matrix", "written", "state", "start", "peers", "writers", "hardware")
    ),
    help="Run only this part; may be given more than once.",
)
@flag(
    "--peers",
    "Add the part `peers` (needs the extra `peers`), and etcd in `writers` (needs etcd-benchmark).",
)
@click.option(
    "--row",
    "rows",
    multiple=True,
    metavar="NAME",
    help="Run only this row of `hardware`, such as far-puts; may be given more than once.",
)
@amount_option(
    "--duration", 1, 3_600, "Seconds for each row of `hardware`. [the row's own]", metavar="S"
)
@numbers_option(
    "--nodes",
    NODES_MAX,
    "Cluster sizes in `goals` and `matrix` [1,3,5,7,9,11], or in `writers` [3,5].",
)
@numbers_option("--value-bytes", MIB, "Value sizes in `matrix`. [100,1024,16384,1048576]")
@numbers_option(
    "--outstanding",
    10_000,
    "Outstanding operations in `matrix` [1,64,1000], or in `writers` [8,64,1024].",
)
@rounds_option()
@amount_option(
    "--seconds", 0.1, 60, "Length of each measurement; in `matrix` an eighth of it. [2; --quick: 1]"
)
@on_option("our nodes")
@open_to_option
@html_report_options
def replication_command(*, peers: bool, **options: Any) -> int:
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
    writers  the dashboard's load (only on request); --peers adds etcd
    hardware emulated machines beside their limits and etcd (only on request)
    """  # noqa: D301 - click needs the character
    from cluster.bench.replication.page import sections
    from cluster.bench.replication.run import PARTS, PARTS_ON_RAY, ReplicationBench

    requested_parts = options["parts"]
    if options["rows"]:
        requested_parts += ("hardware",)
    if requested_parts:
        options["parts"] = requested_parts
    elif options["quick"]:
        options["parts"] = ("goals",)
    else:
        options["parts"] = PARTS_ON_RAY if options["on"] else PARTS
    if peers:
        options["parts"] += ("peers",)
    if options["duration"] and "hardware" not in requested_parts:
        raise UsageError("--duration needs --only hardware or --row")
    if set(options["parts"]) == {"hardware"}:
        for name in ("nodes", "rounds", "seconds", "quick"):
            if options.get(name):
                raise UsageError(f"--{name} does not apply to `hardware`; use --row and --duration")
    if "writers" in requested_parts:
        # The part `writers` has its own fields for these two options, with other defaults.
        options |= {"writer_nodes": options["nodes"], "writer_counts": options["outstanding"]}
    if options["value_bytes"] and "matrix" not in options["parts"]:
        raise UsageError("--value-bytes needs --only matrix")
    if options["outstanding"] and {"matrix", "writers"}.isdisjoint(options["parts"]):
        raise UsageError("--outstanding needs --only matrix or --only writers")
    quick = {"nodes": (3,), "writer_nodes": (3,), "rounds": 3, "seconds": 1.0}
    return execute(ReplicationBench, sections, options, quick=quick)


@_bench("policies", "Compare one fsync per write with group commit on one cluster.", "--quick")
@flag("--quick", "Two rounds: 20 seconds.")
@rounds_option("5; --quick: 2")
@seconds_option("3; --quick: 2")
@report_options
def policies_command(**options: Any) -> int:
    """Switch one running cluster between naive syncs, batches of 10 and group commit.

    It has 1,000 writers with client batching, and each sync takes 4 ms longer. The workshop reports 75 times the writes of naive.
    """
    from cluster.bench.policies import PolicyBench, sections

    return execute(PolicyBench, sections, options, quick={"rounds": 2, "seconds": 2.0})


@_bench("start", "Measure how long clusters, nodes and commands take to start.", "--quick")
@flag("--quick", "Three rounds: half a minute.")
@rounds_option("15; --quick: 3")
@open_to_option
@report_options
def start_command(**options: Any) -> int:
    """Measure what tests and scripts wait for: `up`, `up --etcd`, a restart, `kv put` and `status`.

    It compares them with etcd, if that is installed, and with the start of Python. It needs the extra `etcd`.
    """
    from cluster.bench.start import StartBench, sections

    return execute(StartBench, sections, options, quick={"rounds": 3})


@_bench("counts", "Count the calls that a request costs.", "", "--only exact --top 20")
@parts_option("nodes", "etcd", "kafka", "commands", "exact")
@count_option("--requests", most=100_000, text="Requests for a count of calls on real nodes. [300]")
@count_option("--top", text="List the N most frequent functions, system calls and packages.")
@report_options
def counts_command(**options: Any) -> int:
    """Count function calls, system calls and imported modules. It takes about a minute.

    \b
    nodes     a put, a batch, a read and an idle second, on three real nodes
    etcd      a put through the etcd gateway; needs the extra `etcd`
    kafka     a record through the Kafka gateway; needs the extra `kafka`
    commands  the modules that `kv put` and `status` import
    exact     the cases of `nodes` in the simulator, where counts repeat exactly

    System calls need strace. A count that is unknown is shown as –, with the reason.
    """  # noqa: D301 - click needs the character
    from cluster.bench.counts.run import CountsBench, sections

    return execute(CountsBench, sections, options)


@_bench(
    "smr-vs-wal",
    "Measure the tables of the throughput paper.",
    "--quick --dash",
    "--emulated --html paper.html",
)
@flag("--quick", "3 and 5 nodes, fewer rounds: under 2 minutes.")
@flag("--emulated", "Give each node an emulated disk and NIC: 5 minutes.")
@flag("--dash", "Draw the curves while they are measured.")
@flag("--programs", "Only run the paper's two programs: a second.")
@numbers_option(
    "--nodes", NODES_MAX, "Cluster sizes; verdicts need 3 and 11, and a full run. [3,5,7,9,11]"
)
@rounds_option("5; --quick or --emulated: 3; both: 1")
@amount_option("--seconds", 0.1, 30, "Length of each measurement. [1; --quick: 0.4; --emulated: 2]")
@html_report_options
def paper_command(*, dash: bool, programs: bool, emulated: bool, **options: Any) -> int:
    """Measure what the throughput paper claims (docs/reference/sources.md).

    It says that write-ahead logs (WAL) scale better than state machine replication (SMR). This measures
    independent logs, replication with a sync per entry, and replication with group commit. It prints the
    paper's nine tables beside the results. It takes about 8 minutes, and needs 30 GB of free disk space.

    All nodes share one disk, so the verdicts on growth need --emulated. That measures saturated disks and
    NICs, and the hardware that gives the paper's curves.
    """
    from cluster.bench.claims.page import emulated_paper_sections, paper_sections
    from cluster.bench.paper.emulated import EmulatedPaperBench
    from cluster.bench.paper.run import PaperBench

    if emulated:
        if dash or programs:
            raise UsageError("--emulated has no --dash or --programs; for charts, add --html FILE")
        quick_defaults = {"nodes": (3, 5), "rounds": 1}
        return execute(EmulatedPaperBench, emulated_paper_sections, options, quick=quick_defaults)
    if programs:
        if dash or any(options[name] for name in ("nodes", "rounds", "seconds")):
            note("--programs ignores --dash, --nodes, --rounds and --seconds")
        # With no cluster sizes, the bench runs only the two programs. None keeps --nodes from overriding that.
        return execute(partial(PaperBench, nodes=()), paper_sections, options | {"nodes": None})
    # With --dash, a terminal app runs the bench, and draws the curves meanwhile.
    run = None
    if dash:
        from dashboard.cli.common.screens import look_of, require_terminal
        from dashboard.screen.paper import PaperApp

        require_terminal("leave out --dash")
        run = PaperApp(look_of(ascii_only=False, light=False, hz=None, data_dir=None)).show
    quick = {"nodes": (3, 5), "rounds": 3, "seconds": 0.4}
    return execute(PaperBench, paper_sections, options, quick=quick, run=run)


@_bench(
    "engines",
    "Measure the storage engines and their paper.",
    "--quick",
    "--peers --html engines.html",
)
@flag("--quick", "Scale 1:2048, one round: half a minute.")
@flag("--peers", "Add BadgerDB, bbolt and a ledger in Go. This needs Go.")
@count_option("--scale", most=16_384, text="Use 1/N of the paper's sizes. [256]")
@rounds_option("6")
@html_report_options
def engines_command(*, peers: bool, **options: Any) -> int:
    """Measure every storage engine, beside the tables of the write-amplification paper.

    It takes about 10 minutes. No other program should write to the disk meanwhile.
    """
    from cluster.bench.claims.page import engines_sections
    from cluster.bench.engines.run import PEERS, EnginesBench

    options["names"] = ENGINES_WITHOUT_GO + (PEERS if peers else ())
    quick = {"scale": 2048, "rounds": 1, "single_puts": 200, "read_s": 0}
    return execute(EnginesBench, engines_sections, options, quick=quick)


@_bench("badger", "Test the features that a paper ascribes to BadgerDB.", "--json")
@report_options
def badger_command(**options: Any) -> int:
    """Test BadgerDB's transactions, snapshots, streams, compression and checksums.

    It needs Go, and takes a few seconds after the first build.
    """
    from cluster.bench.engines.features import BadgerBench, sections

    return execute(BadgerBench, sections, options)


@_bench(
    "etcd", "Measure etcd's API, and a million keys.", "--only gateway", "--only keys --engine lmdb"
)
@flag("--quick", "50,000 keys, short rounds: three minutes.")
@parts_option("gateway", "keys", "calls", "proxy", "packets", "watcher")
@choices_option("--engine", "engines", ENGINES, "In `keys`: only this one. [all but badger]")
@flag("--in-order", "In `keys`: write them in order, not at random.")
@rounds_option()
@count_option("--keys", least=1_000, text="In `keys`: their number. [1000000]")
@seconds_option("5; --quick: 2")
@open_to_option
@report_options
def etcd_command(**options: Any) -> int:
    """Measure etcd's API and model. It takes about 15 minutes.

    \b
    gateway  `etcdctl check perf` against raftdeck, etcd, and a gRPC server that does nothing
    keys     a million keys on each engine: restart, scan, and writes during a compaction
    calls    the latency of a put, a get, an event and a new watch, and the CPU of idle watches
    proxy    a real etcd alone, and behind the proxies of `up --server etcd`
    packets  a real etcd with 16 clients, behind the proxies and with `--network packets`
    watcher  a real etcd with 16 clients, without and with `--power-loss`
    """  # noqa: D301 - click needs the character
    from cluster.bench.etcd.run import EtcdBench, sections

    quick = {"keys": 50_000, "rounds": 3, "seconds": 2, "least_s": 0}
    return execute(EtcdBench, sections, options, quick=quick)


@_bench(
    "kubernetes",
    "Run kube-apiserver on etcd and on each engine.",
    "--quick",
    "--only written --engine ledger",
)
@flag("--quick", "500 objects, one round: five minutes.")
@parts_option("written", "frozen")
@choices_option(
    "--engine",
    "engines",
    ENGINES,
    "Only this engine. `frozen` uses the first one. [all but badger]",
)
@count_option("--objects", most=50_000, text="In `written`: the number of ConfigMaps. [2500]")
@rounds_option("5")
@open_to_option
@report_options
def kubernetes_command(**options: Any) -> int:
    """Run a real kube-apiserver on etcd and on raftdeck. It takes about 45 minutes.

    \b
    written  the write amplification of etcd, and of raftdeck with each engine
    frozen   the writes that succeed while a follower is frozen for a minute

    It needs kube-apiserver, openssl and etcd.
    """  # noqa: D301 - click needs the character
    from cluster.bench.kubernetes.run import KubernetesBench, sections

    return execute(KubernetesBench, sections, options, quick={"objects": 500, "rounds": 1})


@_bench("kafka", "Measure the Kafka brokers.", "--quick", "--only records")
@flag("--quick", "Fewer records, three rounds: one minute.")
@parts_option("records", "idle", "metadata", "real", "flight", "copies", "transactions")
@rounds_option("5")
@seconds_option("5; --quick: 2")
@open_to_option
@report_options
def kafka_command(**options: Any) -> int:
    """Measure the Kafka brokers with confluent-kafka. It takes about three minutes.

    \b
    records   producing and consuming, beside raftdeck's own clients
    idle      the CPU time of a cluster with one waiting consumer
    metadata  the time of Metadata for 1,000 partitions
    real      writes, reads and failover beside the Kafka at KAFKA_HOME, and its transactions;
              it runs only with --only, and takes about ten minutes
    flight    Arrow Flight, alternating with the consumer of that Kafka; only with --only
    copies    the bytes that Arrow copies from IPC, Flight and Parquet; only with --only
    transactions  their rate and CPU time on 3 and 10 nodes, beside that Kafka; only with --only

    It needs the extras `kafka` and `peers`. It fails only for a wrong result.
    """  # noqa: D301 - click needs the character
    from cluster.bench.kafka.run import KafkaBench, sections

    quick = {"rounds": 3, "records": 100_000, "seconds": 2.0, "least_s": 0}
    return execute(KafkaBench, sections, options, quick=quick)


@_bench("guests", "Measure the nodes of `test --bin`.", "--quick")
@flag("--quick", "One round: half a minute.")
@count_option("--nodes", "-n", least=2, most=GUESTS_MAX, text="Number of nodes. [25]")
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 600),
    metavar="S",
    help="Length of each measurement. [3]",
)
@rounds_option("5")
@report_options
def guests_command(**options: Any) -> int:
    """Measure the nodes of `test --bin`: messages per second, and the time to the first answer.

    The nodes run a small Python program that echoes or gossips. Then the reference Raft runs in the
    simulator, and over a bare pipe. It takes about two minutes.
    """
    from cluster.bench.guests.run import GuestsBench, sections
    from dashboard.course.own_raft import REFERENCE

    return execute(GuestsBench, sections, options | {"raft": REFERENCE}, quick={"rounds": 1})


@_bench("client", "Measure `test --server --client`.", "--quick")
@flag("--quick", "One round: ten seconds.")
@count_option("--clients", least=1, most=64, text="Number of clients, each a process. [6]")
@click.option(
    "--seconds", type=click.FloatRange(1, 60), metavar="S", help="Length of each test. [3]"
)
@rounds_option("5")
@open_to_option
@report_options
def client_command(**options: Any) -> int:
    """Measure how many operations per second a test can send through a client in Python.

    Each round is a whole test of the workload lin-kv against a trivial server. It takes about a minute.
    """
    from cluster.bench.client.run import ClientBench, sections

    return execute(ClientBench, sections, options, quick={"rounds": 1})


@_bench("dlog", "Measure the distributed log.", "--quick", "--only failover", "--emulated")
@flag("--quick", "Two short rounds: one minute.")
@parts_option("speed", "failover", "leader", "quorums", "split")
@flag("--emulated", "Instead, measure copysets and growth on emulated machines: 8 minutes.")
@rounds_option("5; --quick: 2; --emulated: 3")
@seconds_option("2; --quick: 0.5; --emulated: 8")
@on_option("the nodes")
@open_to_option
@html_report_options
def dlog_command(*, emulated: bool, **options: Any) -> int:
    """Measure the distributed log. It takes about two minutes.

    \b
    speed     records of 1 KiB, beside the bare pipe
    failover  kill -9 of a sequencer, beside NATS JetStream if it is installed; not with --on
    leader    its bytes on disk and network, if it stores records and if it does not
    quorums   what works with each (N, W, R) after a node has died
    split     a partition splits and merges while a producer writes
    """  # noqa: D301 - click needs the character
    from cluster.bench.dlog import emulated as machines
    from cluster.bench.dlog.run import DlogBench, sections

    if emulated:
        if options["parts"] or options["on"]:
            raise UsageError("--emulated has no parts, and runs here; leave out --only and --on")
        quick_defaults = {"nodes": (5,), "rounds": 2}
        return execute(machines.EmulatedDlogBench, machines.sections, options, quick=quick_defaults)
    if options["on"] and not options["parts"]:
        # All parts but `failover`, which does not work with --on.
        options["parts"] = ("speed", "leader", "quorums", "split")
    return execute(DlogBench, sections, options, quick={"rounds": 2, "seconds": 0.5, "least_s": 0})


@_bench("exactly-once", "Measure what idempotence and transactions cost.", "")
@rounds_option("5", most=1000)
@on_option("the nodes")
@html_report_options
def exactly_once_command(**options: Any) -> int:
    """Measure what idempotence and transactions cost. It takes about a minute."""
    from cluster.bench.dlog.exactly_once import ExactlyOnceBench, sections

    return execute(ExactlyOnceBench, sections, options)


@_bench("skew", "Count the anomalies of transactions if clocks differ.", "--quick --html skew.html")
@flag("--quick", "Three skews and fewer transactions: one minute.")
@parts_option("real", "simulated")
@html_report_options
def skew_command(**options: Any) -> int:
    """Count the anomalies of transactions if clocks differ.

    It runs Percolator with each source of timestamps, on real and on simulated nodes. That takes about six
    minutes. --html draws the curves.
    """
    from cluster.bench.dlog.skew import SkewBench, sections

    quick = {"skews_ms": (0, 10, 100), "transactions": 300, "seconds": 1.5}
    return execute(SkewBench, sections, options, quick=quick)


@_bench("analytics", "Measure SQL over logs.", "--quick", "--only queries")
@flag("--quick", "Half a million records and short rounds: two minutes.")
@flag("--native-only", "Leave the slow loop in Python out of the queries.")
@parts_option("queries", "formats", "storage", "neighbour", "freshness", "views", "tables")
@rounds_option()
@html_report_options
def analytics_command(**options: Any) -> int:
    """Measure SQL over logs. It takes about ten minutes, and 6 GB of memory.

    \b
    queries    four queries on 10 million records, beside other engines
    formats    the same queries on Arrow columns and on SQLite rows
    storage    the size of segments, bloom filters, sorting, time travel
    neighbour  appends beside a heavy query
    freshness  the time until SQL sees a record
    views      a query on a view, and on its log
    tables     the DLog document's set-ups with 10 nodes
    """  # noqa: D301 - click needs the character
    from cluster.emulator.spec import require_extra

    require_extra("analytics", "datafusion")
    from cluster.bench.analytics.run import AnalyticsBench, sections

    quick = {"records": 500_000, "rounds": 3, "seconds": 10}
    return execute(AnalyticsBench, sections, options, quick=quick)


@_bench("ids", "Measure the sparse counter and Snowflake ids.", "")
@flag("--quick", "Count to ten million instead of a billion.")
@html_report_options
def ids_command(**options: Any) -> int:
    """Measure the sparse counter and Snowflake ids. It writes 2 GB."""
    from cluster.bench.dlog.ids import IdsBench, sections

    return execute(IdsBench, sections, options, quick={"target": 10**7})


@_bench(
    "scale",
    "Predict the speed on real hosts, up to 101 nodes.",
    "raftdeck bench replication --only matrix --json > speed.json",
    "speed.json --network-gbit 10",
)
@click.argument("path", metavar="REPORT", type=click.Path(path_type=Path, dir_okay=False))
@numbers_option("--nodes", 101, "Cluster sizes to predict. [3,5,11,21,51,101]")
@amount_option("--network-gbit", 1, 1e4, "Network of a host, in Gb/s. [25]")
@amount_option("--disk-mb-per-s", 1, 1e6, "Disk of a host, in MB/s. [2000]")
@html_option
@json_option
def scale_command(path: Path, nodes: tuple[int, ...], **options: Any) -> int:
    """Predict the speed of clusters in which each node has its own host.

    Fits a model of costs to a REPORT of `bench replication --json`, and checks it on loads that were not
    fitted. Then runs the simulator with these costs. docs/reference/replication.json is such a report.
    """
    from cluster.bench.scale.run import NODES, Hosts, scale, sections

    if (html := options["html"]) and html.resolve() == path.resolve():
        raise UsageError(f"--html {html} would overwrite the report; name another file")
    report = scale(path, Hosts(**only_given(options)), nodes or NODES, note)
    return conclude(report, sections(report), options)


@_bench(
    "wal",
    "Measure what each optimisation of the write-ahead log gains on this disk.",
    "--quick",
    "--policy io=direct,driver=pipeline --peers --svg wal.svg",
)
@flag("--quick", "Fewer sizes and rounds, no 4 GiB: under 2 minutes.")
@flag("--core", "Without other record sizes, strace and 4 GiB: 6 minutes, not 10.")
@rounds_option()
@click.option(
    "--policy",
    "policies",
    multiple=True,
    callback=read_policies,
    metavar="POLICY",
    help="Measure this policy as well (docs/explanation/wal.md); may be given more than once.",
)
@flag("--library", "Only compare open_wal with the log below it: under a minute.")
@flag("--batching", "Instead, compare a node's entries per fsync with queueing theory: 90 s.")
@flag(
    "--peers",
    "Also measure SQLite, LMDB and RocksDB, if they are installed; with --batching, etcd.",
)
@output_option("--svg", CHART, "Write the charts to this file.")
@open_to_option
@report_options
def wal_command(*, peers: bool, batching: bool = False, **options: Any) -> int:
    """Measure the write-ahead log: each optimisation alone, and all together.

    Prints the claims of the BookKeeper workshop and of CWal beside what was measured here. Goals: 30
    times as fast as the naive log (1,000 records of 1 KiB), and 85 % and 90 % of the speed of the raw
    disk with blocks of 64 KiB and 1 MiB.
    """
    from cluster.bench.wal.run import WalBench
    from cluster.bench.wal.tables import sections

    options["with_peers"] = peers
    if batching:
        from cluster.bench.replication import batching as queueing

        # Refuse these options if they are given, and remove them: `BatchingBench` has no such fields.
        flag_by_option = {
            "core": "core",
            "rounds": "rounds",
            "policies": "policy",
            "library": "library",
        }
        if conflicting := [flag for name, flag in flag_by_option.items() if options.pop(name)]:
            raise UsageError(f"--{conflicting[0]} does not apply to --batching")
        return execute(queueing.BatchingBench, queueing.sections, options, quick={"seconds": 3})
    return execute(WalBench, sections, options, quick={"quick": True, "rounds": 3})


@_bench("dashboard", "Measure what the dashboard costs, and how fast it answers a key.", "--quick")
@flag("--quick", "Shorter windows, 40 keys, 3 rounds: under 2 minutes.")
@flag("--lab", "Instead, compare the load of the key W with `raftdeck load`, on three nodes.")
@report_options
def dashboard_command(*, lab: bool, **options: Any) -> int:
    """Measure the dashboard with eleven nodes: CPU time, output, and delay after a key.

    The cluster runs at half load and at full load. The terminal has 120 × 36 cells. A second part
    compares the work of the nodes with five open dashboards and with none.
    """
    from cluster.bench.dashboard import lab as laboratory
    from cluster.bench.dashboard.run import DashboardBench, sections

    if lab:
        quick_defaults = {"keys": 40, "rounds": 3, "round_s": 4.0}
        return execute(laboratory.LabBench, laboratory.sections, options, quick=quick_defaults)
    quick = {"full_s": 3.0, "window_s": 8.0, "keys": 40, "rounds": 3, "round_s": 4.0}
    return execute(DashboardBench, sections, options, quick=quick)


@_bench(
    "failover",
    "Measure how long no write succeeds when a leader fails or hands over.",
    "--rounds 10",
    "--peers --json",
)
@count_option("--rounds", most=1000, text="How often to measure each case. [50]")
@flag("--peers", "Also measure etcd (needs the extra `peers`).")
@flag(
    "--thesis",
    "Instead, repeat the experiment on elections of Raft's thesis, on emulated hardware (10 minutes).",
)
@flag(
    "--planned",
    "Instead, measure a transfer, a clean stop and a rolling restart under load, on emulated hardware, in 3 rounds.",
)
@open_to_option
@report_options
def failover_command(*, thesis: bool = False, planned: bool = False, **options: Any) -> int:
    """Kill, freeze, stall and replace the leader of three nodes, again and again.

    Prints the time from each event to the next acknowledged write, split into detection, election and
    first commit. Goals: half of the kills 60 ms; 90 % of the kills 150 ms, of the freezes 500 ms, and
    of the planned transfers 50 ms.
    """
    from cluster.bench.failover.run import FailoverBench, sections

    if planned and thesis:
        raise UsageError("choose either --planned or --thesis")
    if planned:
        from cluster.bench.failover import planned as work

        return execute(work.PlannedBench, work.sections, options)
    if thesis:
        from cluster.bench.failover import thesis as experiment

        if options.pop("peers"):
            raise UsageError("--thesis measures only raftdeck; leave out --peers")
        return execute(experiment.ThesisBench, experiment.sections, options)
    return execute(FailoverBench, sections, options)


@_bench(
    "peers",
    "Run the same faults on raftdeck, etcd and PySyncObj.",
    "--chaos",
    "--chaos cloudflare-link",
)
@click.argument("names", nargs=-1, metavar="[SCENARIO]...")
@flag("--chaos", "Compare under faults. For speed: bench replication --peers.")
@click.option(
    "--seed", "first", type=int, default=1, metavar="N", help="Seed of the scenarios. [1]"
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="raftdeck-runs",
    metavar="DIR",
    help="Where each run gets its report. [raftdeck-runs]",
)
@open_to_option
@json_option
def peers_command(out: Path, first: int, *, chaos: bool, **options: Any) -> int:
    """Run eight scenarios on raftdeck, etcd and PySyncObj, with the same workload and checkers.

    This takes ten minutes, and needs the extra `peers`.
    """
    from cluster.bench.peers.chaos import SCENARIOS, PeersBench, sections

    if not chaos or not set(options["names"]) <= set(SCENARIOS):
        raise UsageError(f"give --chaos, and optionally some of: {', '.join(SCENARIOS)}")
    return execute(partial(PeersBench, out, seed=first), sections, options)


@_bench("sim", "Count simulated clusters per minute and core.", "--quick")
@flag("--quick", "100 seeds a round, 3 rounds: about three minutes.")
@rounds_option()
@count_option("--seeds", text="Seeds of each profile in a round. [200]")
@on_option("the seeds")
@json_option
def sim_command(**options: Any) -> int:
    """Measure how many simulated clusters a core runs per minute.

    Each cluster has five nodes, runs for eight virtual seconds, and gets at least 60 operations and
    3 faults. Goal: 300 clusters per minute and core.
    """
    from cluster.bench.sim import SimBench, sections

    return execute(SimBench, sections, options, quick={"seeds": 100, "rounds": 3})


@_bench(
    "wide",
    "Measure commands and classes at a usual size, and at ten times that.",
    "--only wal",
    "--only etcd --python ../old/.venv/bin/python",
)
@parts_option(
    "wal", "rows", "columns", "keys", "calls", "history", "dlog", "etcd", "sim", "crash", "fixture"
)
@amount_option("--scale", 0.001, 100, "Multiply the usual sizes by this factor. [1]", metavar="X")
@click.option(
    "--python",
    type=click.Path(path_type=Path, exists=True, dir_okay=False, executable=True),
    metavar="FILE",
    help="Measure the raftdeck that is installed for this Python. [this raftdeck]",
)
@open_to_option
@report_options
def wide_command(**options: Any) -> int:
    """Measure the CPU time and the peak memory of commands, classes and gateways, and how they grow.

    Each case runs at a usual size, and at ten times that.
    The usual tool for the same job runs beside it if it is installed: etcd, etcdctl, kcat or SQLite.
    All parts together take about four minutes.
    """
    from cluster.bench.wide import WideBench, sections

    return execute(WideBench, sections, options)


@_bench("check", "Measure how long `raftdeck check` takes.", "--quick", "--labelled DIR --json")
@flag("--quick", "One round: under a minute.")
@count_option("--operations", least=100, text="Operations in the checked history. [100000]")
@click.option(
    "--labelled",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar="DIR",
    help="Also check the histories that DIR/VERDICTS.tsv names.",
)
@json_option
def check_bench_command(**options: Any) -> int:
    """Measure how long it takes to check 100,000 operations over 100 keys, with each method.

    Goals: 10 s by the committed order, 60 s by search, and the verdict that each labelled history
    has, within 10 s.
    """
    from cluster.bench.check import CheckBench, sections

    return execute(CheckBench, sections, options, quick={"rounds": 1})


@_bench(
    "compression",
    "Measure the size and the time of lz4 and zstd, on text and on noise.",
    "--quick --input ./logs",
)
@flag("--quick", "8 MB per measurement, 3 rounds: under 2 minutes.")
@click.option(
    "--input",
    type=click.Path(exists=True, path_type=Path),
    help="A file, or a directory of files. [the sources of the running Python]",
)
@report_options
def compression_command(**options: Any) -> int:
    """Measure how much space compression saves, and how much time it takes.

    Writes batches of 64 KiB and 1 MiB to a log. Goals: the input shrinks to half its size, noise does
    not grow, and noise takes at most a quarter of the time that the input takes.
    """
    from cluster.bench.wal.compression import CompressionBench, sections

    quick = {"rounds": 3, "megabytes": 8, "least_s": 0}
    return execute(CompressionBench, sections, options, quick=quick)


@_bench("cwal", "Write and read CWal files as CWal's own benchmark does.", "--quick")
@flag("--quick", "3 rounds, 16 MB to read: under 2 minutes.")
@rounds_option()
@report_options
def cwal_command(**options: Any) -> int:
    """Measure how fast raftdeck writes and reads CWal files.

    Writes 1,000 entries of 1,000 bytes. Goal: asynchronous appends take a tenth of the time of
    appends that are synced one by one.
    """
    from cluster.bench.wal.cwal import CwalBench, sections

    quick = {"rounds": 3, "read_megabytes": 16, "least_s": 0}
    return execute(CwalBench, sections, options, quick=quick)


@verb("lab", example="raftdeck dlog lab\nraftdeck dlog lab --copysets record --kill 4 --rounds 1")
@choices_option("--copysets", "rules", RULES, "Only this strategy.")
@count_option("-n", "--nodes", least=3, most=NODES_MAX, text="Nodes of the cluster. [9]")
@click.option(
    "--kill", type=click.IntRange(1), metavar="F", help="Number of nodes that lose their files. [3]"
)
@count_option("-N", "--copies", most=3, text="Copies of a record. [3]")
@rounds_option("3", most=1000)
@click.option(
    "--seed", type=int, metavar="N", help="Seed that decides which nodes are killed. [random]"
)
@html_report_options
def lab_command(**options: Any) -> int:
    """Destroy nodes, and count the lost records.

    It starts a cluster of its own, and writes one log for each copyset strategy. Then it kills F nodes,
    deletes their files, and reads the logs. A round takes about half a minute.
    """
    from cluster.bench.dlog.lab import DataLossLab, sections

    return execute(DataLossLab, sections, options)


@verb_group("bench", example="raftdeck bench replication --quick", verbs=BENCHES)
def bench() -> None:
    """Measure speed. Exits with 1 only if a result is wrong, and never for a slow machine."""
