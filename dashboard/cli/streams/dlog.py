"""`raftdeck dlog …`: the commands for distributed logs.

A log has *partitions*, and each partition has a range of the key hashes. A *sequencer* node assigns a partition's
offsets, and its period in that role is an *epoch*. Each record is stored on N nodes (its *copyset*), and is
acknowledged when W of them have it. In a partition's status (`report.now`), `released` is the end of the readable
offsets. The *catalog* lists all logs; records are *unlisted* if nodes store them but the catalog has no log for them.
"""

import os
import threading
from collections.abc import Mapping, Sequence
from typing import Any, BinaryIO, Final

import click
import msgspec

from cluster.client.connections import hardware_margin_s
from cluster.client.dlog import coordinators
from cluster.client.dlog.errors import LogError
from cluster.common.text.plain import read_stream
from cluster.emulator.status.dlog import unlisted
from cluster.emulator.status.tables import aligned
from cluster.services.schemas import subjects
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import LazyVerb, verb, verb_group
from dashboard.cli.common.options import confirm_removal, yes_option
from dashboard.cli.common.output import note
from dashboard.cli.streams.dlog_groups import groups, transactions
from dashboard.cli.streams.dlog_records import consume, produce
from dashboard.cli.streams.dlog_support import (
    NATURAL,
    Options,
    common,
    log_argument,
    open_admin,
    partitions_option,
    settings_of,
    show,
)
from node.dlog.catalog import HASHES, PARTITIONS_MAX, UNLISTED, LogSpec
from node.dlog.copysets import RULES
from node.dlog.host import names
from node.dlog.ids import TWITTER
from node.dlog.messages import PartitionReport
from node.dlog.quorums import COPIES_MAX
from node.limits import MIB

_COPIES: Final = click.IntRange(1, COPIES_MAX)


def _parse_nodes(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> tuple[int, ...] | None:
    """Parse the value of --nodes into node numbers. "all" is the empty tuple, and a missing option is None."""
    if text is None:
        return None
    if text == "all":
        return ()
    try:
        return tuple(int(name.strip().lower().removeprefix("n")) for name in text.split(","))
    except ValueError:
        raise click.BadParameter("give `all`, or a list such as n1,n2,n4") from None


def _alterable(function: Any) -> Any:
    """Add the options that both `create` and `alter` have: the settings that a log can change later."""
    for option in (
        click.option(
            "--retain-bytes",
            type=NATURAL,
            metavar="B",
            help="Trim each partition to about B bytes. 0: never.",
        ),
        click.option(
            "--retain-s", type=NATURAL, metavar="S", help="Trim records after S seconds. 0: never."
        ),
        click.option(
            "--nodes",
            callback=_parse_nodes,
            metavar="LIST",
            help="The nodes that store records: n1,n2,n4 or all.",
        ),
    ):
        function = option(function)
    return function


def _given(options: Options, *wanted: str) -> dict[str, Any]:
    """Return those of the `wanted` options that the user has given."""
    return {name: options[name] for name in wanted if options[name] is not None}


@verb(
    "create",
    example="raftdeck dlog create orders\nraftdeck dlog create clicks --partitions 8 --copysets cidon",
)
@log_argument
@click.option(
    "--partitions",
    type=click.IntRange(1, PARTITIONS_MAX),
    default=1,
    metavar="P",
    help="Number of partitions. [1]",
)
@click.option("-N", "--copies", "n", type=_COPIES, metavar="N", help="Copies of a record. [3]")
@click.option(
    "-W",
    "--write-quorum",
    "w",
    type=_COPIES,
    metavar="W",
    help="Durable copies before the answer. [a majority of N]",
)
@click.option(
    "-R",
    "--read-quorum",
    "r",
    type=_COPIES,
    metavar="R",
    help="Copies that a consumer must find. [1]",
)
@click.option(
    "--copysets", type=click.Choice(RULES), help="How the N nodes are chosen. [partition]"
)
@click.option(
    "--block", type=click.IntRange(1), metavar="K", help="With sticky: offsets per copyset. [32768]"
)
@click.option(
    "--scatter", type=click.IntRange(1, 14), metavar="S", help="With cidon: the scatter width. [2]"
)
@click.option(
    "--coordinate", is_flag=True, help="The sequencer stores nothing. It needs N + 1 nodes."
)
@click.option("--compact", is_flag=True, help="Keep only the last record of each key.")
@_alterable
@common
def create(name: str, partitions: int, **options: Any) -> None:
    """Create a log, and print its guarantees.

    docs/explanation/dlog.md explains the choices.
    """
    replication_options = _given(options, "n", "w", "r", "copysets", "block", "scatter")
    for option, rule in (("block", "sticky"), ("scatter", "cidon")):
        if option in replication_options and replication_options.get("copysets") != rule:
            raise click.UsageError(f"--{option} is only for --copysets {rule}")
    with open_admin(options) as admin:
        log = admin.create(
            name,
            partitions,
            replication=admin.replication(options["nodes"], **replication_options),
            sequencer_stores=not options["coordinate"],
            **_given(options, "nodes", "retain_s", "retain_bytes", "compact"),
        )
        guarantees = log.promises(tuple(admin.members()))
    lines = [f"created {name}: {settings_of(log)}", *guarantees.lines()]
    show(options, "\n".join(lines), log=log, promises=guarantees)


@verb("ls", example="raftdeck dlog ls")
@common
def ls(**options: Any) -> None:
    """List the logs."""
    with open_admin(options) as admin:
        logs = admin.logs()
        has_lost_catalog = not logs and admin.has_unlisted_records()
    rows = []
    for log in logs:
        open_partitions = sum(not partition.closed for partition in log.partitions)
        rows.append([log.name, str(open_partitions), settings_of(log)])
    show(options, aligned(("LOG", "PARTITIONS", "SETTINGS"), rows) if rows else "", logs=logs)
    if has_lost_catalog:
        note(f"warning: {UNLISTED}")
    elif not logs:
        note("there is no log yet; create one with: raftdeck dlog create NAME")


@verb("describe", example="raftdeck dlog describe orders\nraftdeck dlog describe orders --epochs")
@log_argument
@partitions_option
@click.option("--epochs", is_flag=True, help="Also list the epochs that have records.")
@common
def describe(name: str, partitions: Sequence[int], epochs: bool, **options: Any) -> None:
    """Show the partitions of a log. END is the offset of the next record."""
    with open_admin(options) as admin:
        reports = admin.describe(name, partitions or None)
        log = admin.log(name)
        guarantees = log.promises(tuple(admin.members()))
    lines = [f"{name}: {settings_of(log)}", *guarantees.lines(), "", _partition_table(log, reports)]
    lines += _warnings(reports)
    if epochs:
        lines += ["", _epoch_table(reports)]
    documents = []
    for report in reports.values():
        epoch_documents = [msgspec.structs.asdict(epoch) for epoch in report.epochs]
        documents.append(msgspec.to_builtins(report.now) | {"epochs": epoch_documents})
    show(options, "\n".join(lines), log=log, promises=guarantees, partitions=documents)


def _warnings(reports: Mapping[int, PartitionReport]) -> list[str]:
    """Return a line for each partition that has a problem, and then for each that has an open transaction."""
    problems = []
    open_transactions = []
    for number, report in reports.items():
        status = report.now
        if status.problem:
            problems.append(f"partition {number}: {status.problem}")
        # `unstable` counts the offsets from the start of the oldest open transaction to the end.
        if status.unstable:
            stable_end = status.released - status.unstable
            open_transactions.append(
                f"partition {number}: a transaction is open from offset {stable_end} on; consumers wait there"
            )
    return problems + open_transactions


def _epoch_table(reports: Mapping[int, PartitionReport]) -> str:
    """Format a table with one row for each epoch of each partition."""
    rows = [
        [
            str(number),
            str(epoch.number),
            f"n{epoch.sequencer}",
            str(epoch.start),
            "open" if epoch.end is None else str(epoch.end),
            names(epoch.placement.nodes),
        ]
        for number, report in reports.items()
        for epoch in report.epochs
    ]
    return aligned(("PARTITION", "EPOCH", "SEQUENCER", "START", "END", "NODE SET"), rows)


def _partition_table(log: LogSpec, reports: Mapping[int, PartitionReport]) -> str:
    """Format a table with one row for each partition. KEYS is the partition's range of all key hashes."""
    rows = []
    for number, report in reports.items():
        partition = log.partitions[number]
        status = report.now
        key_range = f"{100 * partition.low / HASHES:.3g}-{100 * partition.high / HASHES:.3g} %"
        # Each item of `epochs` is (epoch number, first offset).
        newest_epoch = status.epochs[-1][0] if status.epochs else 0
        rows.append(
            [
                str(number),
                key_range,
                str(status.phase),
                f"n{status.sequencer}",
                str(newest_epoch),
                str(status.start),
                str(status.released),
                names(status.nodes),
            ]
        )
    return aligned(
        ("PARTITION", "KEYS", "STATE", "SEQUENCER", "EPOCH", "START", "END", "NODE SET"), rows
    )


@verb("seal", example="raftdeck dlog seal orders")
@log_argument
@partitions_option
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Do not wait for removed nodes. The last records may vanish.",
)
@common
def seal(name: str, partitions: Sequence[int], accept_loss: bool, **options: Any) -> None:
    """Seal the open epochs, and begin new ones. Producers continue."""
    with open_admin(options) as admin:
        reports = admin.seal(name, partitions or None, accept_loss=accept_loss)
        table = _partition_table(admin.log(name), reports)
        show(options, table, partitions=[report.now for report in reports.values()])


@verb("trim", example="raftdeck dlog trim orders --before 1\nraftdeck dlog trim orders --keep 10")
@log_argument
@partitions_option
@click.option(
    "--before", type=NATURAL, metavar="OFFSET", help="Delete the records below this offset."
)
@click.option(
    "--keep", type=NATURAL, metavar="N", help="Keep the last N offsets of each partition."
)
@common
def trim(
    name: str, partitions: Sequence[int], before: int | None, keep: int | None, **options: Any
) -> None:
    """Delete the oldest records permanently. For trimming by time or size, see `alter`."""
    if (before is None) == (keep is None):
        raise click.UsageError("give either --before or --keep")
    with open_admin(options) as admin:
        log = admin.log(name)
        reports = admin.describe(log, partitions or None)
        # Check the new start of every partition before trimming any, so that an error changes nothing.
        targets = {}
        for number, report in reports.items():
            end = report.now.released
            targets[number] = (before or 0) if keep is None else max(0, end - keep)
            if targets[number] > end:
                raise LogError(f"partition {number} ends at offset {end}; nothing was trimmed")
        starts = {number: admin.trim(log, number, offset) for number, offset in targets.items()}
    # Trimming stops at the first record of an open transaction.
    blocked_partitions = [number for number, start in starts.items() if start < targets[number]]
    lines = []
    for number, start in starts.items():
        line = f"partition {number} begins at offset {start}"
        if number in blocked_partitions:
            line += ", because a transaction is open there; trim again when it has ended"
        lines.append(line)
    show(options, "\n".join(lines), starts=starts, held=blocked_partitions)


@verb("compact", example="raftdeck dlog create prices --compact\nraftdeck dlog compact prices")
@log_argument
@partitions_option
@common
def compact(name: str, partitions: Sequence[int], **options: Any) -> None:
    """Compact a log now, and wait until every replica is done.

    It also compacts the active segment of a Kafka topic, and ignores min.compaction.lag.ms.
    """
    with open_admin(options) as admin:
        ends = admin.compact(name, partitions or None)
    lines = (f"partition {number} is compacted below offset {end}" for number, end in ends.items())
    show(options, "\n".join(lines), ends=ends)


@verb(
    "alter",
    example="raftdeck dlog alter orders --retain-s 3600\nraftdeck dlog alter orders --nodes all",
)
@log_argument
@_alterable
@common
def alter(name: str, **options: Any) -> None:
    """Change what a log keeps, or its nodes. A change of nodes begins a new epoch."""
    changes = _given(options, "nodes", "retain_s", "retain_bytes")
    if not changes:
        raise click.UsageError("give --nodes, --retain-s or --retain-bytes")
    with open_admin(options) as admin:
        log = admin.alter(name, **changes)
    show(options, f"{name}: {settings_of(log)}", log=log)


@verb("split", example="raftdeck dlog split orders 0")
@log_argument
@click.argument("partition", type=int)
@common
def split(name: str, partition: int, **options: Any) -> None:
    """End a partition, and give its keys to two new ones."""
    with open_admin(options) as admin:
        log = admin.split(name, partition)
        reports = admin.describe(name, range(len(log.partitions)))
        show(options, _partition_table(log, reports), log=log)


@verb("merge", example="raftdeck dlog merge orders 1 2")
@log_argument
@click.argument("first", type=int)
@click.argument("second", type=int)
@common
def merge(name: str, first: int, second: int, **options: Any) -> None:
    """End two partitions, and give their keys to a new one."""
    with open_admin(options) as admin:
        log = admin.merge(name, first, second)
        reports = admin.describe(name, range(len(log.partitions)))
        show(options, _partition_table(log, reports), log=log)


@verb("rm", example="raftdeck dlog rm orders")
@log_argument
@yes_option
@common
def rm(name: str, yes: bool, **options: Any) -> None:
    """Remove a log with all its records."""
    with open_admin(options) as admin:
        log = admin.log(name)
        if not yes:
            confirm_removal(f"Remove the log {name} with all its records?")
        admin.remove(log)
    show(options, f"removed {name}", name=name)


@verb("forget", example="raftdeck dlog forget")
@yes_option
@common
def forget(yes: bool, **options: Any) -> None:
    """Delete the records that belong to no log.

    They remain when the catalog was lost or replaced.
    """
    with attach(options["cluster"]) as cluster:
        orphan_ids = sorted(unlisted(cluster.frame()))
    with open_admin(options) as admin:
        try:
            admin.logs()  # only to test whether the catalog can be read
            is_catalog_damaged = False
        except LogError:
            is_catalog_damaged = True
        if orphan_ids or is_catalog_damaged:
            if not yes:
                confirm_removal("Permanently discard the logs that the catalog has lost?")
            admin.forget(orphan_ids)
    if orphan_ids:
        text = f"discarded the partitions with the ids {', '.join(map(str, orphan_ids))}"
    elif is_catalog_damaged:
        text = "replaced the damaged catalog with an empty one"
    else:
        text = "no running node has records without a log"
    show(options, text, partition_ids=orphan_ids)


@verb("schema", example="raftdeck dlog schema orders order.avsc\nraftdeck dlog schema orders")
@click.argument("subject")
@click.argument("file", type=click.File("rb"), required=False)
@click.option(
    "--rule",
    type=click.Choice(subjects.COMPATIBILITIES),
    help="Required compatibility with all earlier versions. [the level that was set through the REST API, or backward]",
)
@common
def schema(
    subject: str, file: BinaryIO | None, rule: subjects.Compatibility | None, **options: Any
) -> None:
    """Register an Avro schema, or list the versions. SUBJECT is usually the name of a log."""
    with open_admin(options) as admin:
        if file is None:
            versions = subjects.versions(admin.map, subject)
        else:
            text = read_stream(file, getattr(file, "name", "-"), limit=MIB)
            versions = [subjects.register(admin.map, subject, text, rule)]
    rows = [[str(field) for field in version] for version in versions]
    table = aligned(("ID", "VERSION", "SCHEMA"), rows)
    show(options, table, versions=[version._asdict() for version in versions])


@verb("coordinator", example="raftdeck dlog coordinator")
@common
def coordinator(**options: Any) -> None:
    """Run a coordinator of unique ids, until Ctrl-C. Start several, and see `raftdeck dlog ids`."""
    with open_admin(options) as admin:
        admin.logs()  # fails if there is no quorum
        note("it runs until Ctrl-C; ask it with: raftdeck dlog ids")
        coordinators.serve(
            admin.map,
            threading.Event(),  # nobody sets this stop event, so only Ctrl-C ends the coordinator
            # Print each coordinator number that it leases.
            lambda number: show(options, f"coordinator {number}", number=number),
            # Slow emulated hardware needs a longer lease.
            lambda: hardware_margin_s(admin.endpoints),
        )


@verb("ids", example="raftdeck dlog ids --key anna -n 3")
@click.option("--key", default="", help="This key decides which coordinator is asked first.")
@click.option(
    "-n",
    "--count",
    type=click.IntRange(1, coordinators.IDS_MAX),
    default=1,
    metavar="N",
    help="Number of ids. [1]",
)
@common
def ids(key: str, count: int, **options: Any) -> None:
    """Get unique ids from a coordinator."""
    with open_admin(options) as admin, coordinators.Ids(admin.map) as client:
        new_ids = list(client.take(os.fsencode(key), count))
    coordinator_number = TWITTER.unpack(new_ids[0])[1]  # an id is (time, coordinator, sequence)
    note(f"from coordinator {coordinator_number}")
    show(options, "\n".join(map(str, new_ids)), ids=new_ids, coordinator=coordinator_number)


_LAB: Final = LazyVerb(
    ".measure.bench", "lab_command", "Destroy nodes, and count the lost records."
)


@verb_group(
    "dlog",
    example="raftdeck dlog produce orders hello\nraftdeck dlog consume orders",
    verbs={"lab": _LAB},
)
def dlog() -> None:
    """Write and read distributed logs (docs/explanation/dlog.md)."""


for _verb in (
    create,
    ls,
    describe,
    produce,
    consume,
    seal,
    trim,
    compact,
    alter,
    split,
    merge,
    rm,
    forget,
    schema,
    coordinator,
    ids,
    groups,
    transactions,
):
    dlog.add_command(_verb)
