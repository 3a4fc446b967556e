"""`raftdeck dlog produce` and `raftdeck dlog consume`: append records to a distributed log, and print them.

`options` are the command's parsed options. After an `IndefiniteError`, a write may or may not have been applied.
"""

import contextlib
import json
import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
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
_PROGRESS_RECORDS_MIN: Final = 10_000
"""`produce` reports its progress only after this many records."""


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
    separator = os.fsencode(options["separator"] or "")

    def record_of(line: bytes) -> Record:
        """Return the record for one line. If the line has the separator, the key is the text before it."""
        if separator and separator in line:
            key, value = line.split(separator, 1)
            return Record(value, key, schema=options["schema"])
        return Record(line, None, schema=options["schema"])

    line_batches: Iterable[list[bytes]]
    if values:
        line_batches = [[os.fsencode(value) for value in values]]
    else:
        line_batches = _lines(source or sys.stdin.buffer, raw=options["raw"])
    batches = ([record_of(line) for line in lines] for lines in line_batches)
    if options["schema"]:
        _check_schema(options)
    if options["transaction"] is None:
        _produce_batches(name, batches, options)
    else:
        _produce_atomically(name, batches, options)


def _produce_batches(name: str, batches: Iterator[list[Record]], options: Options) -> None:
    """Append records without a transaction. After an error or Ctrl-C, say how many were written."""
    sent = 0
    with open_admin(options) as admin:
        _create_if_missing(admin, name)
        with Producer(admin.endpoints, name, timeout=admin.timeout) as producer:
            started_at = time.monotonic()
            reported_at = started_at
            try:
                for records in batches:
                    producer.wait_for_room()
                    producer.check()  # raises if an earlier batch has failed
                    producer.send_many(records, options["partition"])
                    sent += len(records)
                    is_report_due = time.monotonic() > reported_at + _PROGRESS_S
                    if records and is_report_due and sent > _PROGRESS_RECORDS_MIN:
                        reported_at = time.monotonic()
                        note(f"{producer.acknowledged:,} records so far")
                producer.flush()
            except ClientError as error:
                _add_written_count(error, producer)
                raise
            except KeyboardInterrupt:
                note(
                    f"interrupted: {producer.acknowledged:,} of {sent:,} records were acknowledged"
                )
                raise
    seconds = round(time.monotonic() - started_at, 3)
    text = f"{_record_count(sent)} written to {name} in {seconds:.2f} s"
    show(options, text, records=sent, seconds=seconds)


def _add_written_count(error: ClientError, producer: Producer) -> None:
    """Wait for the records in flight, and add a note to `error` that says how many were written."""
    may_be_more = isinstance(error, IndefiniteError)
    try:
        producer.flush()
    except ClientError as flush_error:
        may_be_more = may_be_more or isinstance(flush_error, IndefiniteError)
    suffix = ", and possibly more" if may_be_more else ""
    error.add_note(f"{producer.acknowledged:,} records were written{suffix}")


def _record_count(count: int) -> str:
    """Return "1 record" or "N records"."""
    return "1 record" if count == 1 else f"{count:,} records"


def _check_schema(options: Options) -> None:
    """Fail unless the id of --schema is registered."""
    with open_admin(options) as admin:
        if Registry(admin.map).with_id(options["schema"]) is None:
            advice = "register one with: raftdeck dlog schema SUBJECT FILE"
            raise LogError(f"--schema: no schema has the id {options['schema']}; {advice}")


def _produce_atomically(name: str, batches: Iterator[list[Record]], options: Options) -> None:
    """Append all records in one transaction."""
    sent = 0
    with (
        open_admin(options) as admin,
        TransactionalProducer(
            admin.endpoints, options["transaction"], expire_s=60, timeout=admin.timeout
        ) as producer,
    ):
        _create_if_missing(admin, name)
        with producer.transaction():
            for records in batches:
                producer.send_many(name, records, options["partition"])
                sent += len(records)
    show(options, f"{_record_count(sent)} committed to {name}", records=sent)


def _create_if_missing(admin: Admin, name: str) -> None:
    """Create a log with the default settings, unless it exists."""
    try:
        admin.log(name)
    except NoSuchLogError:
        with contextlib.suppress(LogExistsError):  # another producer has just created it
            log = admin.create(name)
            note(f"created {name}: {copies_in_words(log)}")


def _lines(source: BinaryIO, *, raw: bool) -> Iterator[list[bytes]]:
    """Yield the lines of the input in batches, as they arrive. Tell the user about binary and skipped lines.

    Each second without input yields an empty batch, so that the waiting caller can notice a failed write.
    """
    splitter = RecordSplitter(source.name, limit=RECORD_BYTES_MAX, raw=raw)
    if source.isatty():
        note("type one record per line; end with Ctrl-D")
    try:
        for block in _blocks(source, raw=raw):
            # `binary_from` is the number of the first line that is not text, or 0. Tell the user when it is set.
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
    """Yield the input in blocks, as they arrive. UTF-16 and UTF-32 become UTF-8, unless `raw` is set.

    None stands for a second without input, and an empty block for the end.
    """
    while not readable([source], 1.0):
        yield None
    # `detect_encoding` returns these two names only for a byte order mark. Without one, the input may be binary.
    encoding = "" if raw else json.detect_encoding(source.peek(4))
    if encoding in ("utf-16", "utf-32"):
        note(f"note: the input is read as {encoding.upper()}; --raw keeps the bytes")
        with as_text(source, source.name) as text:
            while line := text.readline(PIECE_BYTES):
                yield line.encode()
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
    conflicts_with_group = partitions or start.isdecimal() or options["uncommitted"]
    if options["group"] is not None and conflicts_with_group:
        raise click.UsageError(
            "a group chooses partitions and offsets itself, and reads only committed records"
        )
    remaining = count or sys.maxsize
    exit_code: int = Exit.HELD
    line_of = _terminal_line if sys.stdout.isatty() else _line
    with (
        open_admin(options) as admin,
        _consumer(admin, name, partitions, start, options) as consumer,
    ):
        while remaining and not consumer.has_ended:
            try:
                entries = consumer.poll()
                lines = [line_of(entry, options) + b"\n" for entry in entries[:remaining]]
                remaining -= len(lines)
                if isinstance(consumer, GroupConsumer):
                    _print_and_commit(consumer, entries, lines)
                else:
                    write_out(b"".join(lines))
            except (GapError, NoQuorumError, RebalancedError) as error:
                # The consumer can continue after a gap or a rebalance. Only --follow also waits for a quorum.
                if isinstance(error, NoQuorumError) and not options["follow"]:
                    raise
                note(str(error))
                if isinstance(error, DataLossError):
                    exit_code = Exit.FAILED
        # The output stopped at the end of the log, and not at --count, so say which records it lacks.
        if remaining and not options["uncommitted"]:
            _note_hidden(admin, name, partitions)
    return exit_code


def _print_and_commit(consumer: GroupConsumer, entries: list[Entry], lines: list[bytes]) -> None:
    """Print `lines`, and commit only the entries whose lines the reader of stdout has received.

    `lines[i]` is the text of `entries[i]`. There may be fewer lines than entries, because of --count.
    Raises `BrokenPipeError` if the reader has closed the pipe.
    """
    taken = hand_over(lines)
    unread = entries[taken:]
    consumer.commit(unread)  # it commits all that was polled, except these
    if taken < len(lines):
        raise reader_left()


def _note_hidden(admin: Admin, name: str, partitions: Sequence[int]) -> None:
    """Explain which records `consume` could not print: trimmed ones, and those behind an open transaction."""
    with contextlib.suppress(ClientError):  # the records are printed already
        for number, report in admin.describe(name, partitions or None).items():
            status = report.now
            # `released` is the end offset. `unstable` counts the offsets from the oldest open transaction on.
            if status.released and status.start == status.released:
                note(
                    f"partition {number}: all records are trimmed; if they are archived, see: raftdeck sql"
                )
            if status.unstable:
                note(
                    f"partition {number}: {status.unstable:,} offsets wait for an open transaction; --uncommitted shows them"
                )


def _consumer(
    admin: Admin, name: str, partitions: Sequence[int], start: Any, options: Options
) -> Consumer | GroupConsumer:
    """Return the consumer that the options of `consume` ask for. `start` is the text of --from."""
    follow = options["follow"]
    if options["group"] is not None:
        return GroupConsumer(
            admin.endpoints,
            name,
            options["group"],
            start=start,
            follow=follow,
            timeout=admin.timeout,
        )
    numbers = partitions or range(len(admin.log(name).partitions))
    start_at: Start = dict.fromkeys(numbers, int(start)) if start.isdecimal() else start
    return Consumer(
        admin.endpoints,
        name,
        start_at,
        partitions=partitions or None,
        committed=not options["uncommitted"],
        follow=follow,
        timeout=admin.timeout,
    )


def _terminal_line(entry: Entry, options: Options) -> bytes:
    """Format a record for a terminal: escape its control characters, which the terminal would execute."""
    line = _line(entry, options)
    escaped = printable(line, keep="\n\t").encode()
    if options["as_json"] and escaped != line:
        # Encode it again with JSON's own escapes (`json.dumps` writes only ASCII), so that it stays valid JSON.
        return json.dumps(json.loads(line), separators=(",", ":")).encode()
    return escaped


def _line(entry: Entry, options: Options) -> bytes:
    """Format a record as one line: a JSON document, the columns of --long, or only its value."""
    if options["as_json"]:
        document = msgspec.structs.asdict(entry)
        document["schema_id"] = entry.schema
        document["schema"] = SCHEMA  # in all our JSON, "schema" names the format of the document
        for field in ("key", "value"):
            try:
                document[field] = None if document[field] is None else document[field].decode()
            except UnicodeDecodeError:  # keep it as bytes, which msgspec encodes as base64
                document[f"{field}_base64"] = document.pop(field)
        return msgspec.json.encode(document)
    if options["long"]:
        position = entry.partition, entry.offset, entry.epoch
        return b"%d\t%d\t%d\t%s\t%s" % (*position, entry.key or b"", entry.value or b"")
    return entry.value or b""
