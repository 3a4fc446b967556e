"""`raftdeck wal dump` and `raftdeck wal tail`: the entries of one log, or of several side by side.

A *frame* is one stored record of a log, and a `Sight` is a frame or a damaged place that a reader has found.
An entry's *fate* says whether it was committed or discarded, and its *effect* whether applying it changed anything.
A log's *outline* learns from its frames what it needs to tell the fates. `wal_logs` has the details.
"""

import json
import os
import re
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched, groupby, islice
from typing import Any, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.text import widths
from cluster.operate.wal_entries import (
    Commits,
    Decoded,
    Fate,
)
from cluster.operate.wal_owner import OwnerReport, ask_owner
from cluster.operate.wal_table import TITLES, table_line, table_lines
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.repair.log_files import (
    as_command_errors,
    directories_argument,
    directories_of,
    hex_option,
    log_directory,
)
from dashboard.cli.repair.wal_compare import COMPARED, compared, compared_lines
from dashboard.cli.repair.wal_logs import (
    INDEX_END,
    Filter,
    Log,
    action_document,
    add_cluster_status,
    note_forgotten,
    note_no_match,
)
from wal.errors import WalError
from wal.filesystem import OsFilesystem
from wal.frame import Kind
from wal.segment import number_of_position, position_at
from wal.tools.follow import Follower, newest
from wal.tools.show import Document, Shower, group_of
from wal.tools.survey import Sight

POLL_S: Final = 0.2
"""The interval at which `tail --follow` checks for new frames."""
ECHOED_MAX: Final = 256
"""Texts that one `click.echo` prints."""
FOLLOWED_MAX: Final = 256
"""Frames that `tail --follow` holds in memory."""
KINDS: Final = [
    "put",
    "delete",
    "cas",
    "txn",
    "get",
    "lease",
    "compact",
    "alarm",
    "auth",
    "session",
    "no-op",
    "membership",
    "vote",
    "record",
    "data",
] + [kind.name.lower() for kind in Kind]
_POSITION: Final = re.compile(r"(\d+)(?:\.wal)?(?::(\d+))?")


def _output_width() -> int:
    """Return the terminal's columns, or `sys.maxsize` for a pipe or a file."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize


def _write(lines: Iterable[str]) -> None:
    """Print lines. On a terminal, they are cut to its width."""
    width = _output_width()
    if width != sys.maxsize:
        lines = (widths.clip(line, width) for line in lines)
    _echo(f"{line}\n" for line in lines)


def _write_json(documents: Iterable[Document]) -> None:
    """Print one JSON document per line."""
    _echo(f"{json.dumps(document)}\n" for document in documents)


def _echo(texts: Iterable[str]) -> None:
    """Print texts in batches, because each `click.echo` makes two system calls.

    If `texts` raises an error, the texts before it are still printed.
    """
    batch: list[str] = []
    try:
        for text in texts:
            batch.append(text)
            if len(batch) == ECHOED_MAX:
                joined = "".join(batch)
                batch = []  # first, so that `finally` does not print it again if the echo fails
                click.echo(joined, nl=False)
    finally:
        click.echo("".join(batch), nl=False)


class _Printer:
    """Prints the frames of one log."""

    def __init__(self, log: Log, wanted: Filter, options: dict[str, Any]) -> None:
        """Prepare to print the frames of `log` that pass `wanted`. `options` are those of the command."""
        self.log = log
        self.wanted = wanted
        self.count = 0
        """The number of frames that `lines` has formatted."""
        self.has_entries = not (options["frames"] or log.is_plain)
        """Whether the output has decoded entries. With --frames, or for a log of open_wal, it has only frames."""
        self._shower = Shower(OsFilesystem(), log.directory, as_hex=options["as_hex"])
        """Formats a frame without decoding its entries."""
        self._first_unknown: tuple[int, int] | None = None
        """The group and first index of the first frame that has a committed entry with an unknown effect."""

    def prepare(self, start: int) -> None:
        """Find out which entries from position `start` on are committed, before any is printed."""
        if self.has_entries:
            self.log.scan_from(start)
            self.ask_status(self.log.outline.evidence)  # its keys are the Raft groups of the log

    def ask_status(self, groups: Iterable[int]) -> None:
        """Ask the running nodes which entries of these Raft groups are committed, and add that to the outline.

        Call it after reading the log, so that the status is at least as new as the entries.
        """
        shown_groups = [group for group in groups if self.wanted.group in (None, group)]
        add_cluster_status([self.log], ask_owner([self.log.directory]), shown_groups)

    def finish(self) -> None:
        """Print notes on the entries and effects that the output could not show."""
        self.log.note_unlisted()
        if self._first_unknown is not None:
            group, index = self._first_unknown
            note_forgotten(self.log.outline.evidence[group], index)

    def is_shown(self, sight: Sight) -> bool:
        """Tell whether a frame passes the filter."""
        if self.wanted.needs_entries:
            return self.log.selected(sight, self.wanted) is not None
        return self.wanted.admits(sight)

    def decoded(self, sights: Iterable[Sight]) -> Iterator[Decoded]:
        """Yield the frames that pass the filter, with their entries decoded unless only frames are shown."""
        if not self.has_entries:
            yield from (Decoded(sight, []) for sight in sights if self.is_shown(sight))
            return
        for decoded in self.log.decoded(sights, self.wanted):
            header = decoded.sight.header
            effects = decoded.effects
            # Remember the first unknown effect (None), so that `finish` can explain it.
            if self._first_unknown is None and header and None in effects.values():
                self._first_unknown = header.group, min(effects)
            yield decoded

    def document(self, decoded: Decoded) -> Document:
        """Return one frame for the JSON output."""
        document = self._shower.document(decoded.sight)
        if self.has_entries:
            # An action that is not an entry, such as a vote, has the index 0. JSON shows that as null.
            actions = [
                {"index": index or None} | action_document(action, decoded.effects.get(index))
                for index, action in decoded.actions
            ]
            fate = None if decoded.fate is Fate.UNKNOWN else decoded.fate
            document |= {"fsync": decoded.fsync, "fate": fate, "operations": actions}
        return document

    def lines(self, frames: Iterable[Decoded]) -> Iterator[str]:
        """Yield the text output for frames. A table of entries gets its header before the first one."""
        width = _output_width()
        for decoded in frames:
            self.count += 1
            if self.has_entries:
                if self.count == 1:
                    yield table_line(TITLES, width)
                yield from table_lines(decoded, width)
            else:
                yield self._shower.line(decoded.sight)
            yield from self._shower.body_lines(decoded.sight)


# ---- options -----------------------------------------------------------------------------------


def _parse_position(ctx: click.Context, option: click.Parameter, value: str) -> int:
    """Convert SEGMENT or SEGMENT:BYTE to a position in the log. The byte offset has 32 bits."""
    match = _POSITION.fullmatch(value)
    if match is None or int(match[2] or 0) >= 2**32:
        raise click.BadParameter(
            f"{value!r} is not SEGMENT or SEGMENT:BYTE, such as 3:4096", ctx, option
        )
    return position_at(int(match[1]), int(match[2] or 0))


def _parse_indexes(ctx: click.Context, option: click.Parameter, value: str | None) -> range | None:
    """Convert the value of `--index` to a range: "5", "5-9", or "5-" for all from 5 on."""
    if value is None:
        return None
    pattern = r"([0-9]{1,19})(?:(-)([0-9]{1,19})?)?"
    # Accept thousands separators, as in 1,000. An index of up to 19 digits fits into 64 bits.
    if match := re.fullmatch(pattern, value.replace(",", "")):
        first, dash, last = match.groups()
        if last is None:
            last = INDEX_END if dash else first
        # Indexes begin at 1. An empty range, as for "0" or "9-5", is an error.
        if indexes := range(max(1, int(first)), int(last) + 1):
            return indexes
    raise click.BadParameter(
        f"{value!r} is not an index from 1, or an ascending range: use 5, 5-9 or 5-", ctx, option
    )


def _filter_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that `dump` and `tail` share."""
    options = (
        click.option("--group", type=int, metavar="N", help="Only the records of one group."),
        click.option(
            "--index",
            "indexes",
            metavar="N[-[M]]",
            callback=_parse_indexes,
            help="Only this index, or this range of indexes.",
        ),
        click.option("--key", metavar="KEY", help="Only the operations on this key."),
        click.option(
            "--kind",
            "kinds",
            metavar="KIND",
            multiple=True,
            type=click.Choice(KINDS, case_sensitive=False),
            help="Only this kind of operation or frame, such as put, vote or truncate. Repeatable.",
        ),
        click.option(
            "--frames", is_flag=True, help="Print one line per frame, and decode nothing."
        ),
        hex_option,
    )
    for option in reversed(options):  # the help lists the last one applied first
        function = option(function)
    return function


def _open_logs(options: dict[str, Any]) -> tuple[list[Log], Filter, OwnerReport | None]:
    """Open the command's logs. Return them, the filter, and the cluster's status from before the opening.

    Raises `click.UsageError` if there are several logs and an option works for only one.
    """
    # What is known about the commits of each Raft group. All logs share it and add to it.
    evidence = defaultdict[int, Commits](Commits)
    key = None if options["key"] is None else os.fsencode(options["key"])
    given = directories_of(click.get_current_context(), options["directories"])
    directories = [*map(log_directory, given)]
    before = ask_owner(directories)
    logs = [Log(directory, evidence, before) for directory in directories]
    single_log_flags = {
        "frames": "--frames",
        "as_hex": "--hex",
        "start": "--from",
        "follow": "--follow",
    }
    for name, flag in single_log_flags.items():
        if len(logs) > 1 and options.get(name):
            raise click.UsageError(f"{flag} is for one log, not for {len(logs)}; name one node")
    return logs, Filter(options["group"], options["indexes"], key, options["kinds"]), before


def _refuse_damage(logs: Sequence[Log]) -> None:
    """Raise `CommandError` for the first log in which damage was found."""
    for log in logs:
        if log.damage:
            advice = 'run "raftdeck wal verify"'
            raise CommandError(Exit.FAILED, f"{log.directory}: damaged: {log.damage}; {advice}")


# ---- dump and tail -----------------------------------------------------------------------------


@verb(
    "dump",
    example="raftdeck wal dump follower --key colour\nraftdeck wal dump all --index 5-9\n"
    "raftdeck wal dump --group 0 --from 3:4096 --limit 20 ./data/n1",
)
@directories_argument
@_filter_options
@click.option(
    "--from",
    "start",
    metavar="POSITION",
    default="0",
    callback=_parse_position,
    help="Start at SEGMENT[:BYTE].",
)
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    metavar="N",
    help="Stop after N frames; with several logs, after N indexes.",
)
@json_option
def dump(**options: Any) -> None:
    """Print the entries of a log in words, or several logs side by side.

    The columns: position, kind, group, term, index range, bytes, and "ok" or what is wrong; after
    "ok" the codec of a compressed body. Then the number of the fsync in its segment, the fate (committed, uncommitted,
    discarded, or – if it is unknown), and the operation. An entry that has changed nothing is marked.
    Damaged parts are skipped, and the exit code is that of verify.
    A log of open_wal is shown as with --frames, with its trims and trimmed records.
    """
    logs, wanted, before = _open_logs(options)
    log = logs[0]
    start = options["start"]
    limit = options["limit"]
    with as_command_errors(log.directory):
        for opened in logs:
            opened.verify()
        if len(logs) > 1:
            # By default, compare the newest indexes. --limit and --index count from the oldest match.
            from_start = limit is not None or wanted.indexes is not None
            rows = compared(logs, before, wanted, limit or COMPARED, from_start=from_start)
            if options["as_json"]:
                print_json({"schema": "raftdeck.wal.compare/1", "entries": rows})
            else:
                _write(compared_lines(rows))
            if limit is None and len({row["index"] for row in rows}) == COMPARED:
                note(f"only {COMPARED:,} indexes are shown; choose others with --index or --limit")
            return _refuse_damage(logs)
        if (segment := number_of_position(start)) > max(log.segments, default=0):
            raise CommandError(
                Exit.USAGE,
                f"--from: {log.directory} has no segment {segment}; the newest is"
                f" {max(log.segments, default='none')}. To start at an entry, use --index {segment}-",
            )
        printer = _Printer(log, wanted, options)
        printer.prepare(start)
        stop = None if limit is None else min(limit, sys.maxsize)  # islice's maximum
        frames = islice(printer.decoded(log.sights(start)), stop)
        if options["as_json"]:
            _dump_document(log.directory, map(printer.document, frames))
        else:
            _write(printer.lines(frames))
            if not printer.count:
                note_no_match(wanted)
        printer.finish()
    return _refuse_damage(logs)


def _dump_document(directory: str, frames: Iterator[Document]) -> None:
    """Print one JSON document frame by frame, because a log may have millions."""
    start = {"schema": "raftdeck.wal.dump/1", "directory": directory}
    # Leave the object open, so that the list of frames can follow.
    opening = json.dumps(start).removesuffix("}")
    click.echo(f'{opening}, "frames": [', nl=False)
    try:
        _echo(
            (",\n" if number else "\n") + json.dumps(frame) for number, frame in enumerate(frames)
        )
    except WalError, OSError:
        click.echo("\n]}")  # the frames so far must still be valid JSON
        raise
    click.echo("\n]}")


@verb("tail", example="raftdeck wal tail -f leader\nraftdeck wal tail all -n 5")
@directories_argument
@click.option(
    "-n",
    "--lines",
    "count",
    type=click.IntRange(0, 100_000),
    default=10,
    metavar="N",
    help="Start with the N newest frames; with several logs, indexes. [10]",
)
@click.option("-f", "--follow", is_flag=True, help="Print new frames as they come, until Ctrl-C.")
@click.option("--idle", type=float, metavar="S", help="Stop after S seconds without a new frame.")
@_filter_options
@click.option("--jsonl", is_flag=True, help="Print one JSON document per frame.")
def tail(**options: Any) -> None:
    """Print the newest entries of a log, or of several side by side, as dump does.

    With --follow, also print new ones, each with the fate that it has at that moment.
    """
    options["follow"] |= options["idle"] is not None  # --idle implies --follow
    logs, wanted, before = _open_logs(options)
    log = logs[0]
    count = options["count"]
    with as_command_errors(log.directory):
        if len(logs) > 1:
            rows = compared(logs, before, wanted, count, from_start=False)
            if options["jsonl"]:
                _write_json(rows)
            else:
                _write(compared_lines(rows))
            return _refuse_damage(logs)
        printer = _Printer(log, wanted, options)

        def emit(sights: Iterable[Sight]) -> None:
            """Print the frames that pass the filter, as JSON lines or as text."""
            frames = printer.decoded(sights)
            if options["jsonl"]:
                _write_json(map(printer.document, frames))
            else:
                _write(printer.lines(frames))

        # Find where the last `count` matching frames begin. The results have no bodies, so read again from there.
        latest = newest(log.snapshot, log.directory, count, printer.is_shown)
        start = latest[0].position if latest else position_at(max(log.segments, default=0), 0)
        printer.prepare(start)
        # The reader can seek only to a valid frame. Otherwise it reads from the start of the segment.
        emit(log.sights(start, seeks=_is_intact(latest[0])) if latest else ())
        printer.finish()
        if options["follow"]:
            _follow(printer, emit, options["idle"])
        elif count and not latest:
            note_no_match(wanted)
    return _refuse_damage(logs)


def _follow(printer: _Printer, emit: Callable[[list[Sight]], None], idle_s: float | None) -> None:
    """Print new frames as they are appended, until Ctrl-C or until none has come for `idle_s` seconds."""
    log = printer.log
    last_frame_at = time.monotonic()
    last = _last_intact_frame(log)
    # The numbers of new fsyncs continue from those that the current segment already has.
    log.count_fsyncs(_segment_of(last) if last else 0)
    follower = Follower(OsFilesystem(), log.directory, last)
    reported_gaps = 0
    while idle_s is None or time.monotonic() - last_frame_at <= idle_s:
        # Handle one segment at a time, because the outline keeps the fsyncs of only one.
        for _, added in groupby(follower.added(), _segment_of):
            for sights in batched(added, FOLLOWED_MAX, strict=False):
                if printer.has_entries:
                    for sight in sights:
                        log.outline.take(sight)
                    groups = {group for group in map(group_of, sights) if group is not None}
                    printer.ask_status(groups)
                emit(list(sights))
                last_frame_at = time.monotonic()
        if follower.gaps > reported_gaps:
            reported_gaps = follower.gaps
            note("some segments were compacted away before they could be read")
        time.sleep(POLL_S)


def _last_intact_frame(log: Log) -> Sight | None:
    """Return the log's newest valid frame, after which --follow begins; None if there is none."""
    if log.outline.last:  # it is known already if the entries were decoded
        return log.outline.last
    frames = newest(log.snapshot, log.directory, 1, _is_intact)
    return frames[0] if frames else None


def _segment_of(sight: Sight) -> int:
    return number_of_position(sight.position)


def _is_intact(sight: Sight) -> bool:
    return sight.damage is None
