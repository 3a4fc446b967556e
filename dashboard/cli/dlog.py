"""`raftdeck dlog …`: the verbs of the distributed log."""

from __future__ import annotations

import contextlib
import os
import select
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO, Final

import click
import msgspec

from cluster.client.types import ClientError, IndefiniteError, NoQuorumError
from cluster.dlog import coordinators, schemas
from cluster.dlog.admin import TIMEOUT_S, Admin
from cluster.dlog.changes import LogExistsError, NoSuchLogError
from cluster.dlog.consumer import Consumer, Start
from cluster.dlog.errors import DataLossError, GapError, LogError
from cluster.dlog.producer import Producer
from cluster.dlog.reader import Entry
from cluster.exits import CommandError, Exit
from cluster.view.tables import aligned
from dashboard.cli.support import (
    CONTEXT,
    LazyGroup,
    LazyVerb,
    attach,
    cluster_option,
    confirm_removal,
    json_option,
    note,
    print_json,
    verb,
    why_no_quorum,
    yes_option,
)
from node.dlog.catalog import HASHES, PARTITIONS_MAX, LogSpec
from node.dlog.copysets import RULES
from node.dlog.host import names
from node.dlog.ids import TWITTER
from node.dlog.messages import Report
from node.dlog.quorums import COPIES_MAX
from node.dlog.records import RECORD_BYTES_MAX, Record
from node.limits import MIB

SCHEMA: Final = "raftdeck.dlog/1"
_PROGRESS_S: Final = 2.0
_COPIES: Final = click.IntRange(1, COPIES_MAX)
_NATURAL: Final = click.IntRange(0, 1 << 53)
Options = Mapping[str, Any]
_log: Final = click.argument("name", metavar="LOG")
_partitions: Final = click.option(
    "-p", "--partition", "partitions", type=click.IntRange(0, PARTITIONS_MAX - 1), multiple=True, metavar="P", help="Only this partition."
)  # fmt: skip


def _common(function: Any) -> Any:
    return click.option(
        "--timeout", type=click.FloatRange(0, min_open=True), default=TIMEOUT_S, metavar="S",
        help=f"Give up after S seconds without an answer. [{TIMEOUT_S:g}]",
    )(cluster_option(json_option(function)))  # fmt: skip


def _alterable(function: Any) -> Any:
    def nodes(_: click.Context, __: click.Parameter, text: str | None) -> tuple[int, ...] | None:
        if text is None or text == "all":
            return None if text is None else ()
        try:
            return tuple(int(each.strip().removeprefix("n")) for each in text.split(","))
        except ValueError:
            raise click.BadParameter("give `all`, or a list such as n1,n2,n4") from None

    for option in (
        click.option("--retain-bytes", type=_NATURAL, metavar="B", help="Trim each partition to about B bytes. 0: never."),
        click.option("--retain-s", type=_NATURAL, metavar="S", help="Trim records after S seconds. 0: never."),
        click.option("--nodes", callback=nodes, metavar="LIST", help="The nodes that store records: n1,n2,n4 or all."),
    ):  # fmt: skip
        function = option(function)
    return function


@contextlib.contextmanager
def _admin(options: Options) -> Iterator[Admin]:
    """Yield an `Admin`. The errors of all clients become exit codes."""
    cluster = attach(options["cluster"])
    if not cluster.spec.dlog_groups:
        raise CommandError(Exit.USAGE, "this cluster has no groups for logs; start a new one")
    try:
        with Admin(cluster.endpoints(), options["timeout"]) as admin:
            yield admin
    except ClientError as error:
        text = str(error).removesuffix("; see: raftdeck status")
        code = Exit.USAGE if type(error) is LogError else Exit.FAILED
        if isinstance(error, NoQuorumError):
            code, text = Exit.NO_QUORUM, why_no_quorum(cluster, text)
        doubt = ["it may have been applied"] if isinstance(error, IndefiniteError) else []
        raise CommandError(code, ": ".join([*getattr(error, "__notes__", doubt), text])) from None


def _show(options: Options, text: str, **document: object) -> None:
    if options["as_json"]:
        operation = click.get_current_context().info_name
        print_json({"schema": SCHEMA, "op": operation, **msgspec.to_builtins(document)})
    elif text:
        click.echo(text)


def _given(options: Options, *wanted: str) -> dict[str, Any]:
    return {name: options[name] for name in wanted if options[name] is not None}


def _settings(log: LogSpec) -> str:
    how = log.replication
    words = [f"N={how.n} W={how.w} R={how.r}", f"copysets: {how.copysets}"]
    words += [f"on {names(log.nodes)}"] if log.nodes else []
    words += [] if log.sequencer_stores else ["the sequencer stores nothing"]
    words += [f"keeps {log.retain_s:,} s"] if log.retain_s else []
    words += [f"keeps {log.retain_bytes:,} bytes"] if log.retain_bytes else []
    return "; ".join([*words, "compacted"] if log.compact else words)


@verb(
    "create",
    example="raftdeck dlog create orders\nraftdeck dlog create clicks --partitions 8 --copysets cidon",
)
@_log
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
    help="Durable copies before the answer. [most of N]",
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
@_common
def create(name: str, partitions: int, **options: Any) -> None:
    """Create a log, and say what it promises. docs/dlog.md explains the choices."""
    how = _given(options, "n", "w", "r", "copysets", "block", "scatter")
    for option, rule in (("block", "sticky"), ("scatter", "cidon")):
        if option in how and how.get("copysets") != rule:
            raise click.UsageError(f"--{option} is only for --copysets {rule}")
    with _admin(options) as admin:
        log = admin.create(
            name,
            partitions,
            replication=admin.replication(options["nodes"], **how),
            sequencer_stores=not options["coordinate"],
            **_given(options, "nodes", "retain_s", "retain_bytes", "compact"),
        )
        promised = log.promises(tuple(admin.members()))
    lines = [f"created {name}: {_settings(log)}", *promised.lines()]
    _show(options, "\n".join(lines), log=log, promises=promised)


@verb("ls", example="raftdeck dlog ls")
@_common
def ls(**options: Any) -> None:
    """List the logs."""
    with _admin(options) as admin:
        logs = admin.logs()
    rows = [[x.name, str(sum(not p.closed for p in x.partitions)), _settings(x)] for x in logs]
    _show(options, aligned(("LOG", "PARTITIONS", "SETTINGS"), rows) if rows else "", logs=logs)
    if not logs:
        note("there is no log yet; create one with: raftdeck dlog create NAME")


@verb("describe", example="raftdeck dlog describe orders\nraftdeck dlog describe orders --epochs")
@_log
@_partitions
@click.option("--epochs", is_flag=True, help="Also list the epochs that have records.")
@_common
def describe(name: str, partitions: Sequence[int], epochs: bool, **options: Any) -> None:
    """Show the partitions of a log. END is the offset of the next record."""
    with _admin(options) as admin:
        reports, log = admin.describe(name, partitions or None), admin.log(name)
        promised = log.promises(tuple(admin.members()))
    lines = [f"{name}: {_settings(log)}", *promised.lines(), "", _table(log, reports)]
    lines += [f"partition {n}: {x.now.problem}" for n, x in reports.items() if x.now.problem]
    rows = [
        [
            str(number),
            str(x.number),
            f"n{x.sequencer}",
            str(x.start),
            "open" if x.end is None else str(x.end),
            names(x.placement.nodes),
        ]
        for number, report in reports.items()
        for x in report.epochs
    ]
    if epochs:
        lines += [
            "",
            aligned(("PARTITION", "EPOCH", "SEQUENCER", "START", "END", "NODE SET"), rows),
        ]
    found = [
        msgspec.to_builtins(x.now) | {"epochs": [*map(msgspec.structs.asdict, x.epochs)]}
        for x in reports.values()
    ]
    _show(options, "\n".join(lines), log=log, promises=promised, partitions=found)


def _table(log: LogSpec, reports: Mapping[int, Report]) -> str:
    rows = []
    for number, report in reports.items():
        keys, now = log.partitions[number], report.now
        share = f"{100 * keys.low / HASHES:.3g}-{100 * keys.high / HASHES:.3g} %"
        epoch = now.epochs[-1][0] if now.epochs else 0
        cells = number, share, now.phase, f"n{now.sequencer}", epoch, now.start, now.released
        rows.append([*map(str, cells), names(now.nodes)])
    return aligned(
        ("PARTITION", "KEYS", "STATE", "SEQUENCER", "EPOCH", "START", "END", "NODE SET"), rows
    )


@verb(
    "produce",
    example="raftdeck dlog produce orders --input orders.txt\nraftdeck dlog produce orders anna:pizza bob:soup --separator :",
)
@_log
@click.argument("values", nargs=-1, metavar="[VALUE]...")
@click.option(
    "--input",
    "source",
    type=click.File("rb"),
    metavar="FILE",
    help="Each line is a record. [stdin]",
)
@click.option("--separator", metavar="TEXT", help="Split each line at TEXT into key and value.")
@click.option(
    "-p",
    "--partition",
    type=int,
    metavar="P",
    help="Write to this partition. [by key; without keys, one partition for each batch]",
)
@click.option(
    "--schema", type=_NATURAL, default=0, metavar="ID", help="Mark the records with this id."
)
@_common
def produce(name: str, values: Sequence[str], source: BinaryIO | None, **options: Any) -> None:
    """Append records to a log. If there is no such log, it is created."""
    if values and source:
        raise click.UsageError("give values or --input, not both")
    separator, sent = os.fsencode(options["separator"] or ""), 0

    def record_of(line: bytes) -> Record:
        key, value = line.split(separator, 1) if separator and separator in line else (None, line)
        return Record(value, key, schema=options["schema"])

    with _admin(options) as admin, _producer(admin, name) as producer:
        began = told = time.monotonic()
        try:
            for lines in (
                [[*map(os.fsencode, values)]] if values else _lines(source or sys.stdin.buffer)
            ):
                producer.wait_for_room()
                producer.check()
                producer.send_many(map(record_of, lines), options["partition"])
                sent += len(lines)
                if lines and time.monotonic() > told + _PROGRESS_S and sent > 10_000:
                    told = time.monotonic()
                    note(f"{producer.acknowledged:,} records so far")
            producer.flush()
        except ClientError as error:
            more = isinstance(error, IndefiniteError)
            try:
                producer.flush()
            except ClientError as later:
                more |= isinstance(later, IndefiniteError)
            doubt = ", and more may be" if more else ""
            error.add_note(f"{producer.acknowledged:,} records were written{doubt}")
            raise
        except KeyboardInterrupt:
            note(f"interrupted: {producer.acknowledged:,} of {sent:,} records were acknowledged")
            raise
    seconds = round(time.monotonic() - began, 3)
    _show(
        options,
        f"{sent:,} record{'s' * (sent != 1)} written to {name} in {seconds:.2f} s",
        records=sent,
        seconds=seconds,
    )


def _producer(admin: Admin, name: str) -> Producer:
    try:
        admin.log(name)
    except NoSuchLogError:
        with contextlib.suppress(LogExistsError):
            note(f"created {name}: {_settings(admin.create(name))}")
    return Producer(admin.endpoints, name, timeout=admin.timeout)


def _lines(source: BinaryIO) -> Iterator[list[bytes]]:
    """Yield the lines that have come, at least once a second. A carriage return stays in its line."""
    rest = b""
    if source.isatty():
        note("type one record per line; end with Ctrl-D")
    while True:
        if not select.select([source], [], [], 1.0)[0]:
            yield []
        elif block := os.read(source.fileno(), MIB // 4):
            *lines, rest = (rest + block).split(b"\n")
            yield lines
            if len(rest) > RECORD_BYTES_MAX:
                raise LogError(f"a line is longer than the {RECORD_BYTES_MAX:,} bytes of a record")
        else:
            yield [rest] if rest else []
            return


@verb(
    "consume",
    example="raftdeck dlog consume orders\nraftdeck dlog consume orders --from latest --follow --long",
)
@_log
@_partitions
@click.option(
    "--from",
    "start",
    default="earliest",
    metavar="WHERE",
    help="earliest, latest or an offset. [earliest]",
)
@click.option("-f", "--follow", is_flag=True, help="Wait for new records.")
@click.option("-n", "--count", type=click.IntRange(1), metavar="N", help="End after N records.")
@click.option(
    "-l", "--long", is_flag=True, help="Print partition, offset, epoch and key, with tabs."
)
@_common
def consume(
    name: str, partitions: Sequence[int], start: Any, count: int | None, **options: Any
) -> int:
    """Print the records of a log, one per line.

    With --json, each line is a document. It exits with 1 if records are lost.
    """
    if start not in ("earliest", "latest") and not start.isdecimal():
        raise click.UsageError("--from takes earliest, latest or an offset")
    left, code, follow = count or sys.maxsize, Exit.HELD, options["follow"]
    with _admin(options) as admin:
        numbers = partitions or range(len(admin.log(name).partitions))
        where: Start = dict.fromkeys(numbers, int(start)) if start.isdecimal() else start
        with Consumer(
            admin.endpoints, name, where, partitions=partitions or None, follow=follow, timeout=admin.timeout
        ) as consumer:  # fmt: skip
            while left and not consumer.has_ended:
                try:
                    entries = consumer.poll()[:left]
                except (GapError, NoQuorumError) as error:
                    if isinstance(error, NoQuorumError) and not follow:
                        raise
                    note(str(error))
                    code = Exit.FAILED if isinstance(error, DataLossError) else code
                    continue
                left -= len(entries)
                click.echo(b"".join(_line(entry, options) + b"\n" for entry in entries), nl=False)
    return code


def _line(entry: Entry, options: Options) -> bytes:
    if options["as_json"]:
        document = msgspec.structs.asdict(entry)
        document["schema_id"], document["schema"] = entry.schema, SCHEMA
        for field in ("key", "value"):
            try:
                document[field] = None if document[field] is None else document[field].decode()
            except UnicodeDecodeError:
                document[f"{field}_base64"] = document.pop(field)
        return msgspec.json.encode(document)
    if options["long"]:
        place = entry.partition, entry.offset, entry.epoch
        return b"%d\t%d\t%d\t%s\t%s" % (*place, entry.key or b"", entry.value or b"")
    return entry.value or b""


@verb("seal", example="raftdeck dlog seal orders")
@_log
@_partitions
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Do not wait for removed nodes. The last records may vanish.",
)
@_common
def seal(name: str, partitions: Sequence[int], accept_loss: bool, **options: Any) -> None:
    """Seal the open epochs, and begin new ones. Producers continue."""
    with _admin(options) as admin:
        reports = admin.seal(name, partitions or None, accept_loss=accept_loss)
        _show(
            options, _table(admin.log(name), reports), partitions=[x.now for x in reports.values()]
        )


@verb("trim", example="raftdeck dlog trim orders --before 1\nraftdeck dlog trim orders --keep 10")
@_log
@_partitions
@click.option(
    "--before", type=_NATURAL, metavar="OFFSET", help="Delete the records below this offset."
)
@click.option(
    "--keep", type=_NATURAL, metavar="N", help="Keep the last N offsets of each partition."
)
@_common
def trim(
    name: str, partitions: Sequence[int], before: int | None, keep: int | None, **options: Any
) -> None:
    """Delete the oldest records for good. For trimming by time or size, see `alter`."""
    if (before is None) == (keep is None):
        raise click.UsageError("give either --before or --keep")
    with _admin(options) as admin:
        ends = {n: x.now.released for n, x in admin.describe(name, partitions or None).items()}
        for number, end in ends.items():
            if end < (before or 0):
                raise LogError(f"partition {number} ends at offset {end}; nothing was trimmed")
        wanted = {n: before or 0 if keep is None else max(0, end - keep) for n, end in ends.items()}
        starts = {number: admin.trim(name, number, offset) for number, offset in wanted.items()}
    lines = (f"partition {number} begins at offset {start}" for number, start in starts.items())
    _show(options, "\n".join(lines), starts=starts)


@verb(
    "alter",
    example="raftdeck dlog alter orders --retain-s 3600\nraftdeck dlog alter orders --nodes all",
)
@_log
@_alterable
@_common
def alter(name: str, **options: Any) -> None:
    """Change what a log keeps, or its nodes. Other nodes begin a new epoch."""
    if not (given := _given(options, "nodes", "retain_s", "retain_bytes")):
        raise click.UsageError("give --nodes, --retain-s or --retain-bytes")
    with _admin(options) as admin:
        log = admin.alter(name, **given)
    _show(options, f"{name}: {_settings(log)}", log=log)


@verb("split", example="raftdeck dlog split orders 0")
@_log
@click.argument("partition", type=int)
@_common
def split(name: str, partition: int, **options: Any) -> None:
    """End a partition, and give its keys to two new ones."""
    with _admin(options) as admin:
        log = admin.split(name, partition)
        _show(options, _table(log, admin.describe(name, range(len(log.partitions)))), log=log)


@verb("merge", example="raftdeck dlog merge orders 1 2")
@_log
@click.argument("first", type=int)
@click.argument("second", type=int)
@_common
def merge(name: str, first: int, second: int, **options: Any) -> None:
    """End two partitions, and give their keys to a new one."""
    with _admin(options) as admin:
        log = admin.merge(name, first, second)
        _show(options, _table(log, admin.describe(name, range(len(log.partitions)))), log=log)


@verb("rm", example="raftdeck dlog rm orders")
@_log
@yes_option
@_common
def rm(name: str, yes: bool, **options: Any) -> None:
    """Remove a log with all its records."""
    with _admin(options) as admin:
        admin.log(name)
        if not yes:
            confirm_removal(f"Remove the log {name} with all its records?")
        admin.remove(name)
    _show(options, f"removed {name}", name=name)


@verb("schema", example="raftdeck dlog schema orders order.avsc\nraftdeck dlog schema orders")
@click.argument("subject")
@click.argument("file", type=click.File("rb"), required=False)
@click.option(
    "--rule",
    type=click.Choice(schemas.COMPATIBILITIES),
    default="backward",
    help="How it must fit all earlier versions. [backward]",
)
@_common
def schema(
    subject: str, file: BinaryIO | None, rule: schemas.Compatibility, **options: Any
) -> None:
    """Register an Avro schema, or list the versions. SUBJECT is usually the name of a log."""
    with _admin(options) as admin:
        if file is None:
            found = schemas.versions(admin.map, subject)
        else:
            found = [
                schemas.register(admin.map, subject, file.read(MIB).decode(errors="replace"), rule)
            ]
    table = aligned(("ID", "VERSION", "SCHEMA"), [[*map(str, each)] for each in found])
    _show(options, table, versions=[each._asdict() for each in found])


@verb("coordinator", example="raftdeck dlog coordinator")
@_common
def coordinator(**options: Any) -> None:
    """Run a coordinator of unique ids, until Ctrl-C. Start several, and see `raftdeck dlog ids`."""
    with _admin(options) as admin:
        admin.logs()  # fails if there is no quorum
        note("it runs until Ctrl-C; ask it with: raftdeck dlog ids")
        coordinators.serve(
            admin.map, threading.Event(), lambda n: _show(options, f"coordinator {n}", number=n)
        )


@verb("ids", example="raftdeck dlog ids --key anna -n 3")
@click.option("--key", default="", help="It decides which coordinator is asked first.")
@click.option(
    "-n",
    "--count",
    type=click.IntRange(1, coordinators.IDS_MAX),
    default=1,
    metavar="N",
    help="How many. [1]",
)
@_common
def ids(key: str, count: int, **options: Any) -> None:
    """Get unique ids from a coordinator."""
    with _admin(options) as admin, coordinators.Ids(admin.map) as client:
        taken = list(client.take(os.fsencode(key), count))
    number = TWITTER.unpack(taken[0])[1]
    note(f"from coordinator {number}")
    _show(options, "\n".join(map(str, taken)), ids=taken, coordinator=number)


_LAB: Final = LazyVerb(
    "dashboard.cli.bench_dlog", "lab_command", "Destroy nodes, and count the lost records."
)


@click.group(
    "dlog",
    cls=LazyGroup,
    verbs={"lab": _LAB},
    context_settings=CONTEXT,
    epilog="\b\nExample:\n  raftdeck dlog produce orders hello\n  raftdeck dlog consume orders",
)
def dlog() -> None:
    """Write and read distributed logs (docs/dlog.md)."""


for _verb in (create, ls, describe, produce, consume, seal, trim, alter, split, merge, rm, schema, coordinator, ids):  # fmt: skip
    dlog.add_command(_verb)
