"""`raftdeck wal dump` and `raftdeck wal tail`: the entries of one log, or of several side by side."""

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
    directories_argument,
    directories_of,
    hex_option,
    log_directory,
    told,
)
from dashboard.cli.repair.wal_compare import COMPARED, compared, compared_lines
from dashboard.cli.repair.wal_logs import (
    INDEX_END,
    Filter,
    Log,
    action_document,
    inform,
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
"""How often a followed log is looked at."""
ECHOED_MAX: Final = 256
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
_PLACE: Final = re.compile(r"(\d+)(?:\.wal)?(?::(\d+))?")


def _width() -> int:
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize


def _write(lines: Iterable[str]) -> None:
    """Print lines. A terminal gets them cut to its width."""
    width = _width()
    _echo(f"{line if width == sys.maxsize else widths.clip(line, width)}\n" for line in lines)


def _write_json(documents: Iterable[Document]) -> None:
    _echo(f"{json.dumps(document)}\n" for document in documents)


def _echo(texts: Iterable[str]) -> None:
    """Print texts in batches, because `click.echo` makes two system calls. An error does not lose the earlier ones."""
    batch: list[str] = []
    try:
        for text in texts:
            batch.append(text)
            if len(batch) == ECHOED_MAX:
                joined, batch = "".join(batch), []
                click.echo(joined, nl=False)
    finally:
        click.echo("".join(batch), nl=False)


class _Printer:
    """Prints the frames of one log."""

    def __init__(self, log: Log, wanted: Filter, options: dict[str, Any]) -> None:
        self.log, self.wanted, self.count = log, wanted, 0
        self.has_entries = not (options["frames"] or log.is_plain)
        self._shower = Shower(OsFilesystem(), log.directory, as_hex=options["as_hex"])
        self._first_unknown: tuple[int, int] | None = None
        """Group and index of the first committed entry whose effect is not known."""

    def prepare(self, start: int) -> None:
        if self.has_entries:
            self.log.study(start)
            self.ask(self.log.outline.evidence)

    def ask(self, groups: Iterable[int]) -> None:
        """Ask the nodes for the fates. One log cannot contradict a later status, so this comes after reading."""
        shown = [group for group in groups if self.wanted.group in (None, group)]
        inform([self.log], ask_owner([self.log.directory]), shown)

    def finish(self) -> None:
        """Say what the output lacks."""
        self.log.note_unlisted()
        if self._first_unknown is not None:
            group, index = self._first_unknown
            note_forgotten(self.log.outline.evidence[group], index)

    def is_shown(self, sight: Sight) -> bool:
        if self.wanted.needs_entries:
            return self.log.selected(sight, self.wanted) is not None
        return self.wanted.admits(sight)

    def decoded(self, sights: Iterable[Sight]) -> Iterator[Decoded]:
        if not self.has_entries:
            yield from (Decoded(sight, []) for sight in sights if self.is_shown(sight))
            return
        for decoded in self.log.decoded(sights, self.wanted):
            header, effects = decoded.sight.header, decoded.effects
            if self._first_unknown is None and header and None in effects.values():
                self._first_unknown = header.group, min(effects)
            yield decoded

    def document(self, decoded: Decoded) -> Document:
        document = self._shower.document(decoded.sight)
        if self.has_entries:
            actions = [
                {"index": index or None} | action_document(action, decoded.effects.get(index))
                for index, action in decoded.actions
            ]
            fate = None if decoded.fate is Fate.UNKNOWN else decoded.fate
            document |= {"fsync": decoded.fsync, "fate": fate, "operations": actions}
        return document

    def lines(self, frames: Iterable[Decoded]) -> Iterator[str]:
        width = _width()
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


def _position(ctx: click.Context, option: click.Parameter, value: str) -> int:
    """Take a position as `dump` prints it."""
    match = _PLACE.fullmatch(value)
    if match is None or int(match[2] or 0) >> 32:
        raise click.BadParameter(
            f"{value!r} is not SEGMENT or SEGMENT:BYTE, such as 3:4096", ctx, option
        )
    return position_at(int(match[1]), int(match[2] or 0))


def _indexes(ctx: click.Context, option: click.Parameter, value: str | None) -> range | None:
    if value is None:
        return None
    if match := re.fullmatch(r"([0-9]{1,19})(-([0-9]{1,19})?)?", value.replace(",", "")):
        last = match[3] or (INDEX_END if match[2] else match[1])
        if found := range(max(1, int(match[1])), int(last) + 1):
            return found
    raise click.BadParameter(
        f"{value!r} is not an index from 1, or an ascending range: use 5, 5-9 or 5-", ctx, option
    )


def _filter_options(function: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option("--group", type=int, metavar="N", help="Only the records of one group."),
        click.option(
            "--index",
            "indexes",
            metavar="N[-[M]]",
            callback=_indexes,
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
    for option in reversed(options):
        function = option(function)
    return function


def _opened(options: dict[str, Any]) -> tuple[list[Log], Filter, OwnerReport | None]:
    """Ask the cluster, and then open the logs."""
    evidence = defaultdict[int, Commits](Commits)
    key = None if options["key"] is None else os.fsencode(options["key"])
    given = directories_of(click.get_current_context(), options["directories"])
    directories = [*map(log_directory, given)]
    before = ask_owner(directories)
    logs = [Log(directory, evidence, before) for directory in directories]
    single = {"frames": "--frames", "as_hex": "--hex", "start": "--from", "follow": "--follow"}
    for name, flag in single.items():
        if len(logs) > 1 and options.get(name):
            raise click.UsageError(f"{flag} is for one log, not for {len(logs)}; name one node")
    return logs, Filter(options["group"], options["indexes"], key, options["kinds"]), before


def _refuse_damage(logs: Sequence[Log]) -> None:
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
    callback=_position,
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
    logs, wanted, before = _opened(options)
    log, start, limit = logs[0], options["start"], options["limit"]
    with told(log.directory):
        for each in logs:
            each.verify()
        if len(logs) > 1:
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
        frames = islice(printer.decoded(log.sights(start)), limit and min(limit, sys.maxsize))
        if options["as_json"]:
            _dump_document(log.directory, map(printer.document, frames))
        else:
            _write(printer.lines(frames))
            if not printer.count:
                note_no_match(wanted)
        printer.finish()
    return _refuse_damage(logs)


def _dump_document(directory: str, frames: Iterator[Document]) -> None:
    """Print one document, frame by frame: a log may hold millions."""
    start = {"schema": "raftdeck.wal.dump/1", "directory": directory}
    click.echo(f'{json.dumps(start)[:-1]}, "frames": [', nl=False)
    try:
        _echo((",\n" if place else "\n") + json.dumps(frame) for place, frame in enumerate(frames))
    except WalError, OSError:
        click.echo("\n]}")  # a document still, of what came before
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
    options["follow"] |= options["idle"] is not None
    logs, wanted, before = _opened(options)
    log, count = logs[0], options["count"]
    with told(log.directory):
        if len(logs) > 1:
            rows = compared(logs, before, wanted, count, from_start=False)
            if options["jsonl"]:
                _write_json(rows)
            else:
                _write(compared_lines(rows))
            return _refuse_damage(logs)
        printer = _Printer(log, wanted, options)

        def emit(sights: Iterable[Sight]) -> None:
            frames = printer.decoded(sights)
            if options["jsonl"]:
                _write_json(map(printer.document, frames))
            else:
                _write(printer.lines(frames))

        found = newest(log.snapshot, log.directory, count, printer.is_shown)
        start = found[0].position if found else position_at(max(log.segments, default=0), 0)
        printer.prepare(start)
        emit(log.sights(start, seeks=_is_whole(found[0])) if found else ())
        printer.finish()
        if options["follow"]:
            _follow(printer, emit, options["idle"])
        elif count and not found:
            note_no_match(wanted)
    return _refuse_damage(logs)


def _follow(printer: _Printer, emit: Callable[[list[Sight]], None], idle: float | None) -> None:
    """Print what is added until nothing is for `idle` seconds, or Ctrl-C."""
    log, gaps, heard = printer.log, 0, time.monotonic()
    whole = (
        [log.outline.last]
        if log.outline.last
        else newest(log.snapshot, log.directory, 1, _is_whole)
    )
    log.count_fsyncs(number_of_position(whole[0].position) if whole else 0)
    follower = Follower(OsFilesystem(), log.directory, whole[0] if whole else None)
    while idle is None or time.monotonic() - heard <= idle:
        for _, added in groupby(follower.added(), lambda x: number_of_position(x.position)):
            for sights in batched(added, FOLLOWED_MAX, strict=False):
                if printer.has_entries:
                    for sight in sights:
                        log.outline.take(sight)
                    printer.ask({group for x in sights if (group := group_of(x)) is not None})
                emit(list(sights))
                heard = time.monotonic()
        if follower.gaps > gaps:
            gaps = follower.gaps
            note("some segments were compacted away before they could be read")
        time.sleep(POLL_S)


def _is_whole(sight: Sight) -> bool:
    return sight.damage is None
