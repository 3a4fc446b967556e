"""`raftdeck dlog produce` and `raftdeck dlog consume`."""

import contextlib
import json
import os
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO, Final

import click
import msgspec

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import LogExistsError, NoSuchLogError
from cluster.client.dlog.consumer import Consumer, Start
from cluster.client.dlog.errors import DataLossError, GapError, LogError, RebalancedError
from cluster.client.dlog.group_consumer import GroupConsumer
from cluster.client.dlog.producer import Producer
from cluster.client.dlog.reader import Entry
from cluster.client.dlog.transactional import TransactionalProducer
from cluster.client.types import ClientError, IndefiniteError, NoQuorumError
from cluster.common.exits import Exit
from cluster.common.text.plain import PIECE_BYTES, RecordSplitter, TextError, as_text, printable
from cluster.services.schemas.subjects import Registry
from dashboard.cli.common.commands import verb
from dashboard.cli.common.output import note
from dashboard.cli.streams.dlog_support import (
    NATURAL,
    SCHEMA,
    Options,
    common,
    copies_in_words,
    log_argument,
    open_admin,
    partitions_option,
    show,
)
from dashboard.cli.streams.handover import hand_over, reader_left, write_out
from node.dlog.records import RECORD_BYTES_MAX, Record
from node.system.waiting import readable

_PROGRESS_S: Final = 2.0


@verb(
    "produce",
    example="raftdeck dlog produce orders --input orders.txt\nraftdeck dlog produce orders anna:pizza bob:soup --separator :",
)
@log_argument
@click.argument("values", nargs=-1, metavar="[VALUE]...")
@click.option(
    "--input",
    "source",
    type=click.File("rb"),
    metavar="FILE",
    help="Each line is a record. [stdin]",
)
@click.option(
    "--raw",
    is_flag=True,
    help="Store each line byte for byte, up to its newline. Use it for binary data.",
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
    "--schema",
    type=NATURAL,
    default=0,
    metavar="ID",
    help="Mark the records with this id of `raftdeck dlog schema`.",
)
@click.option(
    "--transaction",
    metavar="ID",
    help="Write all records or none, within 60 s. It fences other producers with this ID.",
)
@common
def produce(name: str, values: Sequence[str], source: BinaryIO | None, **options: Any) -> None:
    """Append records to a log. If there is no such log, it is created.

    Text is stored as UTF-8, without byte order marks, Windows line ends and blank lines. Input in
    UTF-16 needs a byte order mark. From the first line that is not text, lines are stored byte for byte.
    """
    if values and source:
        raise click.UsageError("give values or --input, not both")
    separator, sent = os.fsencode(options["separator"] or ""), 0

    def record_of(line: bytes) -> Record:
        key, value = line.split(separator, 1) if separator and separator in line else (None, line)
        return Record(value, key, schema=options["schema"])

    pieces = (
        [[*map(os.fsencode, values)]]
        if values
        else _lines(source or sys.stdin.buffer, raw=options["raw"])
    )
    if options["schema"]:
        _check_schema(options)
    if options["transaction"] is not None:
        _produce_atomically(name, ([*map(record_of, lines)] for lines in pieces), options)
        return
    with (
        open_admin(options) as admin,
        Producer(admin.endpoints, _created(admin, name), timeout=admin.timeout) as producer,
    ):
        began = told = time.monotonic()
        try:
            for lines in pieces:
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
            doubt = ", and possibly more" if more else ""
            error.add_note(f"{producer.acknowledged:,} records were written{doubt}")
            raise
        except KeyboardInterrupt:
            note(f"interrupted: {producer.acknowledged:,} of {sent:,} records were acknowledged")
            raise
    seconds = round(time.monotonic() - began, 3)
    show(
        options,
        f"{sent:,} record{('s' if sent != 1 else '')} written to {name} in {seconds:.2f} s",
        records=sent,
        seconds=seconds,
    )


def _check_schema(options: Options) -> None:
    with open_admin(options) as admin:
        if Registry(admin.map).with_id(options["schema"]) is None:
            advice = "register one with: raftdeck dlog schema SUBJECT FILE"
            raise LogError(f"--schema: no schema has the id {options['schema']}; {advice}")


def _produce_atomically(name: str, pieces: Iterator[list[Record]], options: Options) -> None:
    sent = 0
    with (
        open_admin(options) as admin,
        TransactionalProducer(
            admin.endpoints, options["transaction"], expire_s=60, timeout=admin.timeout
        ) as producer,
    ):
        _created(admin, name)
        with producer.transaction():
            for records in pieces:
                producer.send_many(name, records, options["partition"])
                sent += len(records)
    show(options, f"{sent:,} record{('s' if sent != 1 else '')} committed to {name}", records=sent)


def _created(admin: Admin, name: str) -> str:
    try:
        admin.log(name)
    except NoSuchLogError:
        with contextlib.suppress(LogExistsError):
            note(f"created {name}: {copies_in_words(admin.create(name))}")
    return name


def _lines(source: BinaryIO, *, raw: bool) -> Iterator[list[bytes]]:
    """Yield the records that have come, at least once a second. Report what was not read as text."""
    splitter = RecordSplitter(source.name, limit=RECORD_BYTES_MAX, raw=raw)
    if source.isatty():
        note("type one record per line; end with Ctrl-D")
    try:
        for block in _blocks(source, raw=raw):
            was_text = not splitter.binary_from
            records = [] if block is None else splitter.split(block)
            if was_text and splitter.binary_from:
                note(
                    f"note: line {splitter.binary_from} is not UTF-8 text, so it and all later lines are"
                    " stored byte for byte; save a text as UTF-8, or add --raw for binary data"
                )
            yield records
    except TextError as error:
        raise LogError(str(error)) from None
    if splitter.blank.count:
        note(f"note: skipped {splitter.blank.describe('without text')}; --raw stores them")


def _blocks(source: Any, *, raw: bool) -> Iterator[bytes | None]:
    """Yield the input as it comes, None for each second without any, and an empty block at its end."""
    while not readable([source], 1.0):
        yield None
    # These two names mean that there is a byte order mark. Without one, the input may be binary.
    if not raw and (encoding := json.detect_encoding(source.peek(4))) in ("utf-16", "utf-32"):
        note(f"note: the input is read as {encoding.upper()}; --raw keeps the bytes")
        with as_text(source, source.name) as text:
            yield from map(str.encode, iter(lambda: text.readline(PIECE_BYTES), ""))
    else:
        while block := source.read1(PIECE_BYTES):
            yield block
            while not readable([source], 1.0):
                yield None
    yield b""


@verb(
    "consume",
    example="raftdeck dlog consume orders\nraftdeck dlog consume orders --from latest --follow --long\nraftdeck dlog consume orders --group kitchen",
)
@log_argument
@partitions_option
@click.option(
    "--from",
    "start",
    default="earliest",
    metavar="WHERE",
    help="earliest, latest or an offset. A group that has offsets ignores it. [earliest]",
)
@click.option("-f", "--follow", is_flag=True, help="Wait for new records.")
@click.option("-n", "--count", type=click.IntRange(1), metavar="N", help="End after N records.")
@click.option(
    "-l", "--long", is_flag=True, help="Print partition, offset, epoch and key, with tabs."
)
@click.option(
    "-g",
    "--group",
    metavar="NAME",
    help="Share the partitions with this group, and continue at its offsets.",
)
@click.option(
    "--uncommitted", is_flag=True, help="Also print the records of open and aborted transactions."
)
@common
def consume(
    name: str, partitions: Sequence[int], start: Any, count: int | None, **options: Any
) -> int:
    """Print the records of a log, one per line.

    With --json, each line is a document. It exits with 1 if records are lost. A terminal gets
    control characters as escapes; a file or a pipe gets the bytes as they are.

    With --group, a record is committed only after the next program has read it from the pipe (on Linux),
    or after it is synced to the file. So `| head -1` consumes one record. raftdeck cannot see what that
    program then does: `| sort | head -1` consumes all records. To take exactly N records, use -n.
    """
    if start not in ("earliest", "latest") and not start.isdecimal():
        raise click.UsageError("--from takes earliest, latest or an offset")
    if options["group"] is not None and (partitions or start.isdecimal() or options["uncommitted"]):
        raise click.UsageError(
            "a group chooses partitions and offsets itself, and reads only committed records"
        )
    left, code, follow = count or sys.maxsize, Exit.HELD, options["follow"]
    line_of = _terminal_line if sys.stdout.isatty() else _line
    with (
        open_admin(options) as admin,
        _consumer(admin, name, partitions, start, options) as consumer,
    ):
        while left and not consumer.has_ended:
            try:
                entries = consumer.poll()
                lines = [line_of(x, options) + b"\n" for x in entries[:left]]
                left -= len(lines)
                if isinstance(consumer, GroupConsumer):
                    _print_and_commit(consumer, entries, lines)
                else:
                    write_out(b"".join(lines))
            except (GapError, NoQuorumError, RebalancedError) as error:
                if isinstance(error, NoQuorumError) and not follow:
                    raise
                note(str(error))
                code = Exit.FAILED if isinstance(error, DataLossError) else code
        if left and not options["uncommitted"]:
            _note_hidden(admin, name, partitions)
    return code


def _print_and_commit(consumer: GroupConsumer, entries: list[Entry], lines: list[bytes]) -> None:
    """Print the lines of the first entries, and commit those that the reader has taken."""
    taken = hand_over(lines)
    consumer.commit(entries[taken:])
    if taken < len(lines):
        raise reader_left()


def _note_hidden(admin: Admin, name: str, partitions: Sequence[int]) -> None:
    with contextlib.suppress(ClientError):  # the records are printed already
        for number, report in admin.describe(name, partitions or None).items():
            if report.now.released and report.now.start == report.now.released:
                note(
                    f"partition {number}: all records are trimmed; if they are archived, see: raftdeck sql"
                )
            if report.now.unstable:
                note(
                    f"partition {number}: {report.now.unstable:,} offsets wait for an open transaction; --uncommitted shows them"
                )


def _consumer(
    admin: Admin, name: str, partitions: Sequence[int], start: Any, options: Options
) -> Consumer | GroupConsumer:
    shared = {"follow": options["follow"], "timeout": admin.timeout}
    if options["group"] is not None:
        return GroupConsumer(admin.endpoints, name, options["group"], start=start, **shared)
    numbers = partitions or range(len(admin.log(name).partitions))
    where: Start = dict.fromkeys(numbers, int(start)) if start.isdecimal() else start
    committed = not options["uncommitted"]
    return Consumer(
        admin.endpoints, name, where, partitions=partitions or None, committed=committed, **shared
    )


def _terminal_line(entry: Entry, options: Options) -> bytes:
    """Return a record in a form that a terminal shows and does not obey."""
    line = _line(entry, options)
    shown = printable(line, keep="\n\t").encode()
    if options["as_json"] and shown != line:  # JSON has its own escapes
        return json.dumps(json.loads(line), separators=(",", ":")).encode()
    return shown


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
