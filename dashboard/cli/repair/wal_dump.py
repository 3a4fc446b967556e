"""`raftdeck wal dump` and `raftdeck wal tail`: the entries of one log, or of several side by side."""

from __future__ import annotations

import heapq
import json
import os
import re
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import batched, groupby, islice, pairwise, takewhile
from pathlib import Path
from typing import Any, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import SPEC_FILE
from cluster.common.text import widths
from cluster.operate.wal_entries import (
    TITLES,
    Commits,
    Decoded,
    Evidence,
    Fate,
    Outline,
    shown,
    table_line,
    table_lines,
    take_status,
)
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.repair.log_files import directories_argument, hex_option, log_directory, told
from node.kv.actions import Action
from wal.bookmark import read_bookmark
from wal.errors import CorruptLogError, WalError
from wal.filesystem import OsFilesystem
from wal.frame import Kind
from wal.recovery import segment_numbers
from wal.sealed import read_sealed
from wal.segment import decode_checkpoint, number_of_position, position_at
from wal.tools.follow import Follower, newest
from wal.tools.plain import is_plain
from wal.tools.show import Document, Shower, group_of
from wal.tools.survey import Sight, Snapshot, walk

POLL_S: Final = 0.2
"""How often a followed log is looked at."""
FOLLOWED_MAX: Final = 256
"""Frames that `tail --follow` holds in memory."""
COMPARED: Final = 1_000
"""Indexes that `dump` shows side by side, without --limit. They are in memory."""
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
_INDEX_END: Final = 1 << 64


@dataclass(frozen=True, slots=True)
class Filter:
    """What the options select. None and an empty tuple select everything."""

    group: int | None = None
    indexes: range | None = None
    key: bytes | None = None
    kinds: tuple[str, ...] = ()

    @property
    def needs_entries(self) -> bool:
        """Whether the header of a frame is not enough to decide."""
        return self.key is not None or bool(self.kinds)

    def admits(self, sight: Sight) -> bool:
        """Tell from the header whether a frame may match. Any entry may have been in an unreadable one."""
        if (header := sight.header) is None:
            return True
        if self.group not in (None, group_of(sight)):
            return False
        first, wanted = header.base_index, self.indexes
        return wanted is None or (
            header.kind in (Kind.BATCH, Kind.TRUNCATE, Kind.RELEASE)
            and first < wanted.stop
            and first + max(header.count, 1) > wanted.start
        )

    def matches(self, kind: Kind, index: int, action: Action) -> bool:
        """Tell whether an action of an admitted frame matches. One operation in a transaction is enough."""
        if index and self.indexes is not None and index not in self.indexes:
            return False
        return not self.needs_entries or any(
            (self.key is None or part.uses(self.key))
            and (not self.kinds or part.kind in self.kinds or kind.name.lower() in self.kinds)
            for part in action.with_parts()
        )


class _Log:
    """One log, as it was when the command began."""

    def __init__(self, given: str, evidence: Evidence) -> None:
        self.directory = directory = log_directory(given)
        self.outline = Outline(directory, evidence)
        self.node_dir = Path(directory).resolve().parent
        self.cluster_id, self.node, self.is_damaged = "", 0, False
        with told(directory):
            self.snapshot = Snapshot(OsFilesystem(), directory)
            self.segments = segment_numbers(self.snapshot, directory)
            self.is_plain = is_plain(self.snapshot, directory)
            try:
                self.outline.durable = read_sealed(self.snapshot, directory) or 0
                if (bookmark := read_bookmark(self.snapshot, directory)) is not None:
                    self.outline.durable = max(self.outline.durable, bookmark.end)
            except CorruptLogError as error:
                note(f"Error: {error.reason}")
                self.is_damaged = True
        self._proved_end = self.outline.durable

    def sights(self, start: int = 0) -> Iterator[Sight]:
        for sight in walk(self.snapshot, self.directory, start, self._proved_end):
            self.is_damaged = self.is_damaged or sight.proved
            yield sight

    def study(self, start: int = 0) -> None:
        """Read from the segment of `start` to the end, because later records decide the fate of an entry."""
        for sight in walk(self.snapshot, self.directory, start >> 32 << 32):
            self.outline.take(sight)
            if not self.node and sight.frame and sight.frame.begins_segment(sight.position >> 32):
                owner = decode_checkpoint(sight.frame.body).identity
                self.cluster_id, self.node = owner.cluster_id.hex(), owner.node

    def selected(self, sight: Sight, wanted: Filter) -> list[tuple[int, Action]] | None:
        """Return the matching actions of a frame; None if the frame is not shown."""
        if not wanted.admits(sight):
            return None
        if sight.header is None or sight.damage:
            return []
        kind = sight.header.kind
        return [x for x in self.outline.decode(sight) if wanted.matches(kind, *x)] or None

    def decoded(self, sights: Iterable[Sight], wanted: Filter) -> Iterator[Decoded]:
        for sight in sights:
            if (actions := self.selected(sight, wanted)) is not None:
                self.count_fsyncs(number_of_position(sight.position))
                yield self.outline.explain(sight, actions)

    def count_fsyncs(self, segment: int) -> None:
        if segment != self.outline.segment:
            sights = walk(self.snapshot, self.directory, position_at(segment, 0))
            for sight in takewhile(lambda x: number_of_position(x.position) == segment, sights):
                self.outline.take_sync(sight)


def _ask_nodes(logs: Sequence[_Log]) -> bool:
    """Add the status of the cluster that owns the logs; False if it does not answer.

    Call it after reading, so that the status is newer than every entry.
    """
    data_dir = logs[0].node_dir.parent
    if not (data_dir / SPEC_FILE).is_file():
        return False
    from cluster.emulator.local import LocalCluster

    with suppress(CommandError), LocalCluster.attach(data_dir) as cluster:
        frame = cluster.frame()
        if cluster.spec.cluster_id != logs[0].cluster_id or not logs[0].outline.is_raft:
            return True
        take_status(logs[0].outline.evidence, frame)
        for log in logs:
            if log.node_dir == data_dir / frame.names(log.node):  # and not a copy of it
                log.outline.take_durable(frame, log.node)
        return True
    note(
        "the cluster does not answer, and a WAL has no commit index, so some fates are unknown (–)"
    )
    return False


def _width() -> int:
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize


def _write(lines: Iterable[str]) -> None:
    """Print lines. A terminal gets them cut to its width."""
    width = _width()
    for line in lines:
        click.echo(line if width == sys.maxsize else widths.clip(line, width))


def _write_json(documents: Iterable[Document]) -> None:
    for document in documents:
        click.echo(json.dumps(document))


class _Printer:
    """Prints the frames of one log."""

    def __init__(self, log: _Log, wanted: Filter, options: dict[str, Any]) -> None:
        self.log, self.wanted, self.count = log, wanted, 0
        self.has_entries = not (options["frames"] or log.is_plain)
        self._shower = Shower(OsFilesystem(), log.directory, as_hex=options["as_hex"])

    def prepare(self, start: int) -> None:
        if self.has_entries:
            self.log.study(start)
            _ask_nodes([self.log])

    def is_shown(self, sight: Sight) -> bool:
        if self.wanted.needs_entries:
            return self.log.selected(sight, self.wanted) is not None
        return self.wanted.admits(sight)

    def decoded(self, sights: Iterable[Sight]) -> Iterator[Decoded]:
        if self.has_entries:
            return self.log.decoded(sights, self.wanted)
        return (Decoded(sight, []) for sight in sights if self.is_shown(sight))

    def document(self, decoded: Decoded) -> Document:
        document = self._shower.document(decoded.sight)
        if self.has_entries:
            actions = [{"index": i or None} | _action_document(x) for i, x in decoded.actions]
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


def _action_document(action: Action) -> Document:
    key = None if action.key is None else action.key.decode(errors="backslashreplace")
    return {"kind": action.kind, "key": key, "text": action.text(shown)}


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
        last = match[3] or (_INDEX_END if match[2] else match[1])
        if found := range(max(1, int(match[1])), int(last) + 1):
            return found
    raise click.BadParameter(
        f"{value!r} is not an index from 1, or an ascending range: use 5, 5-9 or 5-", ctx, option
    )


def _filter_options(function: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option("--group", type=int, metavar="N", help="Only the records of one group."),
        click.option("--index", "indexes", metavar="N[-[M]]", callback=_indexes,
                     help="Only this index, or this range of indexes."),
        click.option("--key", metavar="KEY", help="Only the operations on this key."),
        click.option("--kind", "kinds", metavar="KIND", multiple=True,
                     type=click.Choice(KINDS, case_sensitive=False),
                     help="Only this kind of operation or frame, such as put, vote or truncate. Repeatable."),
        click.option("--frames", is_flag=True, help="Print one line per frame, and decode nothing."),
        hex_option,
    )  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


def _opened(options: dict[str, Any]) -> tuple[list[_Log], Filter]:
    evidence = defaultdict[int, Commits](Commits)
    key = None if options["key"] is None else os.fsencode(options["key"])
    logs = [_Log(given, evidence) for given in options["directories"]]
    single = {"frames": "--frames", "as_hex": "--hex", "start": "--from", "follow": "--follow"}
    for name, flag in single.items():
        if len(logs) > 1 and options.get(name):
            raise click.UsageError(f"{flag} is for one log, not for {len(logs)}; name one node")
    return logs, Filter(options["group"], options["indexes"], key, options["kinds"])


def _refuse_damage(logs: Sequence[_Log]) -> None:
    for log in logs:
        if log.is_damaged:
            raise CommandError(Exit.FAILED, f'{log.directory}: damaged; run "raftdeck wal verify"')


def _note_no_match(wanted: Filter) -> None:
    if wanted != Filter():
        note(
            'nothing matches; "raftdeck wal stat" shows the groups and indexes that a log still has'
        )


# ---- dump and tail -----------------------------------------------------------------------------


@verb(
    "dump",
    example="raftdeck wal dump follower --key colour\nraftdeck wal dump all --index 5-9\n"
    "raftdeck wal dump --group 0 --from 3:4096 --limit 20 ./data/n1",
)
@directories_argument
@_filter_options
@click.option("--from", "start", metavar="POSITION", default="0", callback=_position,
              help="Start at SEGMENT[:BYTE].")  # fmt: skip
@click.option("--limit", type=click.IntRange(min=1), metavar="N",
              help="Stop after N frames; with several logs, after N indexes.")  # fmt: skip
@json_option
def dump(**options: Any) -> None:
    """Print the entries of a log in words, or several logs side by side.

    The columns: position, kind, group, term, index range, bytes, and "ok" or what is wrong; after
    "ok" the codec of a compressed body. Then the number of the fsync in its segment, the fate (committed, uncommitted,
    discarded, or – if it is unknown), and the operation. Damaged parts are skipped.
    A log of open_wal is shown as with --frames, with its trims and trimmed records.
    """
    (logs, wanted), start, limit = _opened(options), options["start"], options["limit"]
    log = logs[0]
    with told(log.directory):
        if len(logs) > 1:
            from_start = limit is not None or wanted.indexes is not None
            rows = _compared(logs, wanted, limit or COMPARED, from_start=from_start)
            if options["as_json"]:
                print_json({"schema": "raftdeck.wal.compare/1", "entries": rows})
            else:
                _write(_compared_lines(rows))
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
                _note_no_match(wanted)
    return _refuse_damage(logs)


def _dump_document(directory: str, frames: Iterator[Document]) -> None:
    """Print one document, frame by frame: a log may hold millions."""
    start = {"schema": "raftdeck.wal.dump/1", "directory": directory}
    click.echo(f'{json.dumps(start)[:-1]}, "frames": [', nl=False)
    try:
        for place, frame in enumerate(frames):
            click.echo((",\n" if place else "\n") + json.dumps(frame), nl=False)
    except WalError, OSError:
        click.echo("\n]}")  # a document still, of what came before
        raise
    click.echo("\n]}")


@verb("tail", example="raftdeck wal tail -f leader\nraftdeck wal tail all -n 5")
@directories_argument
@click.option("-n", "--lines", "count", type=click.IntRange(0, 100_000), default=10, metavar="N",
              help="Start with the N newest frames; with several logs, indexes. [10]")  # fmt: skip
@click.option("-f", "--follow", is_flag=True, help="Print new frames as they come, until Ctrl-C.")
@click.option("--idle", type=float, metavar="S", help="Stop after S seconds without a new frame.")
@_filter_options
@click.option("--jsonl", is_flag=True, help="Print one JSON document per frame.")
def tail(**options: Any) -> None:
    """Print the newest entries of a log, or of several side by side, as dump does.

    With --follow, also print new ones, each with the fate that it has at that moment.
    """
    options["follow"] |= options["idle"] is not None
    (logs, wanted), count = _opened(options), options["count"]
    log = logs[0]
    with told(log.directory):
        if len(logs) > 1:
            rows = _compared(logs, wanted, count, from_start=False)
            if options["jsonl"]:
                _write_json(rows)
            else:
                _write(_compared_lines(rows))
            return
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
        emit(log.sights(start) if found else ())
        if options["follow"]:
            _follow(printer, emit, options["idle"])
        elif count and not found:
            _note_no_match(wanted)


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
                    _ask_nodes([log])
                emit(list(sights))
                heard = time.monotonic()
        if follower.gaps > gaps:
            gaps = follower.gaps
            note("some segments were released before they could be read")
        time.sleep(POLL_S)


def _is_whole(sight: Sight) -> bool:
    return sight.damage is None


# ---- side by side ------------------------------------------------------------------------------


def _compared(logs: list[_Log], wanted: Filter, count: int, *, from_start: bool) -> list[Document]:
    """Return a row for each distinct entry at the first or the last `count` matching indexes."""
    for log in logs:
        log.study()
        if (
            log.is_plain
            or not log.outline.is_raft
            or log.cluster_id not in ("", logs[0].cluster_id)
        ):
            raise click.UsageError(
                f"{log.directory}: only the Raft logs of one cluster can be compared; name it alone"
            )
    _ask_nodes(logs)
    group = wanted.group or 0
    if wanted.group is None and len(logs[0].outline.evidence) > 1:
        note("this is Raft group 0; choose another with --group")
    wanted = Filter(group, wanted.indexes, wanted.key, wanted.kinds)
    indexes: set[int] = set()
    for log in logs:
        for some in batched(_matching(log, wanted), 10 * COMPARED, strict=False):
            choose = heapq.nsmallest if from_start else heapq.nlargest
            indexes = set(choose(count, indexes.union(some)))
    if not indexes:
        _note_no_match(wanted)
        return []
    span = Filter(group, range(min(indexes), max(indexes) + 1))
    names = [log.node_dir.name for log in logs]
    names = names if len(set(names)) == len(names) else [f"#{n + 1}" for n in range(len(logs))]
    entries: dict[tuple[int, int, int], tuple[Document, dict[str, Fate | None]]] = {}
    for name, log in zip(names, logs, strict=True):
        for sight in log.sights():
            actions = [x for x in log.selected(sight, span) or () if x[0] in indexes]
            for index, action in actions:
                assert sight.header is not None
                blank: tuple[Document, dict[str, Fate | None]] = _action_document(action), {}
                _, fates = entries.setdefault((index, sight.header.term, _digest(action)), blank)
                fates[name] = log.outline.explain(sight, []).fate
    released = {n: log.outline.groups[group].released for n, log in zip(names, logs, strict=True)}
    places = sorted(entries, key=lambda place: place[:2])
    fork = next((a[0] for a, b in pairwise(places) if a[:2] == b[:2]), _INDEX_END)
    if fork < _INDEX_END:
        note(
            f"the logs have different histories: two entries at index {fork} have the same term,"
            " as after a copy of the cluster has run. Dump each log alone for the fates from there on"
        )
    rows = []
    for place in places:
        (index, term, _), (words, fates) = place, entries[place]
        if index >= fork:  # the evidence about one history says nothing about the other
            fates = {name: x if x is Fate.DISCARDED else Fate.UNKNOWN for name, x in fates.items()}
        rows.append(_row(index, term, fates, released) | words)
    return rows


def _digest(action: Action) -> int:
    """Return a hash of the whole operation, since its text is shortened."""
    return hash(tuple((x.template, *map(bytes, x.operands)) for x in action.with_parts()))


def _matching(log: _Log, wanted: Filter) -> Iterator[int]:
    """Yield the indexes of the matching entries."""
    for sight in log.sights():
        if wanted.needs_entries:
            yield from (index for index, _ in log.selected(sight, wanted) or () if index)
        elif (header := sight.header) and header.kind is Kind.BATCH and wanted.admits(sight):
            indexes = range(header.base_index, header.base_index + header.count)
            yield from (x for x in indexes if wanted.indexes is None or x in wanted.indexes)


def _row(
    index: int, term: int, fates: dict[str, Fate | None], released: dict[str, int]
) -> Document:
    order = (Fate.COMMITTED, Fate.UNCOMMITTED, Fate.UNKNOWN, Fate.DISCARDED)
    fate = next(fate for fate in order if fate in fates.values())
    nodes = {}
    for name, released_index in released.items():
        if name in fates:
            nodes[name] = "discarded" if fates[name] is Fate.DISCARDED else "stored"
        else:
            is_covered = index <= released_index and fate is Fate.COMMITTED
            nodes[name] = "snapshot" if is_covered else "missing"
    return {
        "index": index,
        "term": term,
        "nodes": nodes,
        "differs": not set(nodes.values()) <= {"stored", "snapshot"},
        "fate": None if fate is Fate.UNKNOWN else fate,
    }


def _compared_lines(rows: list[Document]) -> Iterator[str]:
    """Yield figure 7 of the Raft paper, turned so that each log is a column of terms."""
    if not rows:
        return
    cells = {"stored": " {} ", "discarded": "({})", "snapshot": " s ", "missing": " . "}
    names = [f"{name} " for name in rows[0]["nodes"]]
    room = max(*map(len, names), *(len(str(row["term"])) + 2 for row in rows))
    digits = max(len("INDEX"), len(str(rows[-1]["index"])))

    def line(index: object, mark: str, terms: list[str], fate: str, words: str) -> str:
        columns = " ".join(term.rjust(room) for term in terms)
        return f"{index:>{digits}} {mark} {columns}  {fate:<11}  {words}"

    yield line("INDEX", " ", names, "FATE", "OPERATION")
    for row in rows:
        terms = [cells[state].format(row["term"]) for state in row["nodes"].values()]
        mark = "≠" if row["differs"] else " "
        yield line(row["index"], mark, terms, row["fate"] or Fate.UNKNOWN, row["text"])
    yield ""
    yield "Each node's column shows the term of the entry.   ≠ the logs differ"
    yield "(1) discarded by this node   . not in its log   s only in its snapshot"
