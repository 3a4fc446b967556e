"""Shows the Raft logs of several nodes side by side, as of one moment.

The logs grow while they are read one after another. So the nodes are asked first. The rows end at the last index of that
status, and the fates are its own. Every entry that it calls committed was on a majority before any file was read.
"""

import heapq
from collections.abc import Iterator
from dataclasses import replace
from itertools import batched, pairwise, takewhile
from typing import Final, NamedTuple

import click

from cluster.operate.wal_entries import Fate, has_entry
from cluster.operate.wal_owner import OwnerReport, is_current
from cluster.operate.wal_table import marked, shown
from dashboard.cli.common.output import note
from dashboard.cli.repair.wal_logs import (
    INDEX_END,
    Filter,
    Log,
    action_document,
    inform,
    note_forgotten,
    note_no_match,
)
from node.kv.actions import Action
from node.limits import MIB
from wal.frame import Kind
from wal.tools.show import Document
from wal.tools.survey import Sight

COMPARED: Final = 1_000
"""Indexes that `dump` shows side by side, without --limit. They are in memory."""
_FATE_ORDER: Final = (Fate.COMMITTED, Fate.UNCOMMITTED, Fate.UNKNOWN, Fate.DISCARDED)
"""A row has the first of these that any log gives its entry."""
_Extents = dict[int, tuple[int, int, int]]
"""For each MiB of a log: the position of a group's first batch there, and the range of its indexes."""


class _Entry(NamedTuple):
    """What an entry does, and its fate in each log that has it."""

    action: Action
    fates: dict[str, Fate | None]


class _Moment(NamedTuple):
    """The highest indexes of a group in the status. They limit nothing if no node has answered."""

    last: int = INDEX_END
    commit: int = INDEX_END

    @classmethod
    def of(cls, report: OwnerReport | None, group: int) -> _Moment:
        if report is None or not any(map(is_current, report.frame.nodes)):
            return cls()
        states = [state for node in report.frame.nodes if (state := node.last_group(group))]
        return cls(
            max((state.last for state in states), default=0),
            max((state.commit for state in states), default=0),
        )


def compared(
    logs: list[Log], before: OwnerReport | None, wanted: Filter, count: int, *, from_start: bool
) -> list[Document]:
    """Return a row for each distinct entry at the first or the last `count` matching indexes."""
    group = wanted.group or 0
    names_group, wanted = wanted.group is not None, replace(wanted, group=group)
    moment, indexes = _Moment.of(before, group), set[int]()
    extents = [_Extents() for _ in logs]
    for log, own in zip(logs, extents, strict=True):
        # A node that is dead or frozen can have entries that no status knows.
        last = moment.last if log.owner and is_current(log.owner) else INDEX_END
        found = (index for index in _study(log, wanted, own) if index <= last)
        for some in batched(found, 10 * COMPARED, strict=False):
            choose = heapq.nsmallest if from_start else heapq.nlargest
            indexes = set(choose(count, indexes.union(some)))
        log.note_unlisted()
    _refuse_strangers(logs)
    inform(logs, before, [group])
    if not names_group and len(logs[0].outline.evidence) > 1:
        note("this is Raft group 0; choose another with --group")
    if not indexes:
        note_no_match(wanted)
        return []
    names = [log.node_dir.name for log in logs]
    names = names if len(set(names)) == len(names) else [f"#{n + 1}" for n in range(len(logs))]
    named = dict(zip(names, logs, strict=True))
    return _rows(named, _entries(named, extents, group, indexes), group, moment)


def _refuse_strangers(logs: list[Log]) -> None:
    cluster_id = next((log.cluster_id for log in logs if log.cluster_id), "")
    for log in logs:
        if log.is_plain or not log.outline.is_raft or log.cluster_id not in ("", cluster_id):
            raise click.UsageError(
                f"{log.directory}: only the Raft logs of one cluster can be compared; name it alone"
            )


def _entries(
    logs: dict[str, Log], extents: list[_Extents], group: int, indexes: set[int]
) -> dict[tuple[int, int, int], _Entry]:
    """Read the entries at some indexes. Return them by index, term and content."""
    span = range(min(indexes), max(indexes) + 1)
    in_span, entries = Filter(group, span), {}
    for (name, log), own in zip(logs.items(), extents, strict=True):
        for sight in _sights_with(span, log, own):
            actions = [x for x in log.selected(sight, in_span) or () if x[0] in indexes]
            for index, action in actions:
                assert sight.header is not None
                place = index, sight.header.term, _digest(action)
                if place not in entries:
                    # Keep only the text. The operands would keep their chunk of the file.
                    words = Action.plain(action.kind, action.text(shown))._replace(key=action.key)
                    entries[place] = _Entry(words, {})
                entries[place].fates[name] = log.outline.explain(sight, []).fate
    return entries


def _rows(
    logs: dict[str, Log], entries: dict[tuple[int, int, int], _Entry], group: int, moment: _Moment
) -> list[Document]:
    commits = next(iter(logs.values())).outline.evidence[group]
    places = sorted(entries, key=lambda place: place[:2])
    fork = next((a[0] for a, b in pairwise(places) if a[:2] == b[:2]), INDEX_END)
    if fork < INDEX_END:
        note(
            f"the logs have different histories: two entries at index {fork} have the same term,"
            " as after a copy of the cluster has run. Dump each log alone for the fates from there on"
        )
    rows = []
    for place in places:
        (index, term, _), (action, fates) = place, entries[place]
        fate = next(fate for fate in _FATE_ORDER if fate in fates.values())
        is_newer = fate is Fate.COMMITTED and index > moment.commit
        # The evidence about one history says nothing about the other.
        if is_newer or (index >= fork and fate is not Fate.DISCARDED):
            fate = Fate.UNKNOWN
        nodes = {
            name: _cell(fates[name]) if name in fates else _absent(log, group, index, term, fate)
            for name, log in logs.items()
        }
        row: Document = {"index": index, "term": term, "nodes": nodes}
        row["differs"] = not set(nodes.values()).isdisjoint(("missing", "discarded"))
        row["fate"] = None if fate is Fate.UNKNOWN else fate
        effect = commits.effect_of(index) if fate is Fate.COMMITTED else None
        rows.append(row | action_document(action, effect))
    committed = (row["index"] for row in rows if row["fate"] is Fate.COMMITTED)
    note_forgotten(commits, min(committed, default=INDEX_END))
    return rows


def _cell(fate: Fate | None) -> str:
    return "discarded" if fate is Fate.DISCARDED else "stored"


def _absent(log: Log, group: int, index: int, term: int, fate: Fate) -> str:
    """Say why the files of a log lack an entry."""
    if fate is Fate.COMMITTED and index <= log.outline.groups[group].released:
        return "snapshot"
    snapshot = log.owner.snapshot if log.owner else None
    state = snapshot.group(group) if snapshot else None
    if snapshot is None or state is None or log.damage or not has_entry(state, index, term):
        return "missing"
    if index > state.durable or snapshot.wal.unsynced_bytes:
        return "memory"
    return "snapshot" if fate is Fate.COMMITTED else "missing"  # it was released meanwhile


def _digest(action: Action) -> int:
    """Return a hash of the whole operation, since its text is shortened."""
    return hash(tuple((x.template, *map(bytes, x.operands)) for x in action.with_parts()))


def _study(log: Log, wanted: Filter, extents: _Extents) -> Iterator[int]:
    """Let a log learn from all its frames, fill `extents`, and yield the indexes of the matching entries."""
    within = wanted.indexes or range(INDEX_END)
    for sight in log.sights():
        log.take(sight)
        header, position = sight.header, sight.position
        if header is None or header.kind is not Kind.BATCH or header.group != wanted.group:
            continue
        start, stop = header.base_index, header.base_index + header.count
        if sight.damage is None:
            first, low, high = extents.get(position // MIB) or (position, start, stop)
            extents[position // MIB] = first, min(low, start), max(high, stop)
        if wanted.needs_entries:
            yield from (index for index, _ in log.selected(sight, wanted) or () if index)
        else:
            yield from range(max(start, within.start), min(stop, within.stop))


def _sights_with(span: range, log: Log, extents: _Extents) -> Iterator[Sight]:
    """Yield the frames of the part of a log that has the entries of some indexes."""
    found = [at for at, low, high in extents.values() if low < span.stop and high > span.start]
    if found:
        sights = log.sights(found[0], seeks=True)
        yield from takewhile(lambda x: x.position // MIB <= found[-1] // MIB, sights)


def compared_lines(rows: list[Document]) -> Iterator[str]:
    """Yield figure 7 of the Raft paper, turned so that each log is a column of terms."""
    if not rows:
        return
    cells = {
        "stored": " {} ",
        "discarded": "({})",
        "memory": "[{}]",
        "snapshot": " s ",
        "missing": " . ",
    }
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
        words = marked(row["text"], row["effect"])
        yield line(row["index"], mark, terms, row["fate"] or Fate.UNKNOWN, words)
    yield ""
    yield "Each node's column shows the term of the entry.   ≠ the logs differ"
    yield "(1) discarded by this node   . not in its log   s only in its snapshot"
    if any("memory" in row["nodes"].values() for row in rows):
        yield "[1] only in the node's memory so far"
