"""Shows the Raft logs of several nodes side by side."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from dataclasses import replace
from itertools import batched, pairwise, takewhile
from typing import Final

import click

from cluster.operate.wal_entries import (
    Fate,
)
from dashboard.cli.common.output import note
from dashboard.cli.repair.wal_logs import (
    INDEX_END,
    Filter,
    Log,
    action_document,
    ask_nodes,
    note_no_match,
)
from node.kv.actions import Action
from node.limits import MIB
from wal.frame import Kind
from wal.tools.show import Document
from wal.tools.survey import Sight

COMPARED: Final = 1_000
"""Indexes that `dump` shows side by side, without --limit. They are in memory."""
_Extents = dict[int, tuple[int, int, int]]
"""For each MiB of a log: the position of a group's first batch there, and the range of its indexes."""


def compared(logs: list[Log], wanted: Filter, count: int, *, from_start: bool) -> list[Document]:
    """Return a row for each distinct entry at the first or the last `count` matching indexes."""
    group = wanted.group or 0
    names_group, wanted = wanted.group is not None, replace(wanted, group=group)
    indexes: set[int] = set()
    extents = [_Extents() for _ in logs]
    for log, own in zip(logs, extents, strict=True):
        for some in batched(_study(log, wanted, own), 10 * COMPARED, strict=False):
            choose = heapq.nsmallest if from_start else heapq.nlargest
            indexes = set(choose(count, indexes.union(some)))
    cluster_id = next((log.cluster_id for log in logs if log.cluster_id), "")
    for log in logs:
        if log.is_plain or not log.outline.is_raft or log.cluster_id not in ("", cluster_id):
            raise click.UsageError(
                f"{log.directory}: only the Raft logs of one cluster can be compared; name it alone"
            )
    ask_nodes(logs)
    if not names_group and len(logs[0].outline.evidence) > 1:
        note("this is Raft group 0; choose another with --group")
    if not indexes:
        note_no_match(wanted)
        return []
    span = range(min(indexes), max(indexes) + 1)
    in_span = Filter(group, span)
    names = [log.node_dir.name for log in logs]
    names = names if len(set(names)) == len(names) else [f"#{n + 1}" for n in range(len(logs))]
    entries: dict[tuple[int, int, int], tuple[Document, dict[str, Fate | None]]] = {}
    for name, log, own in zip(names, logs, extents, strict=True):
        for sight in _sights_with(span, log, own):
            actions = [x for x in log.selected(sight, in_span) or () if x[0] in indexes]
            for index, action in actions:
                assert sight.header is not None
                blank: tuple[Document, dict[str, Fate | None]] = action_document(action), {}
                _, fates = entries.setdefault((index, sight.header.term, _digest(action)), blank)
                fates[name] = log.outline.explain(sight, []).fate
    released = {n: log.outline.groups[group].released for n, log in zip(names, logs, strict=True)}
    places = sorted(entries, key=lambda place: place[:2])
    fork = next((a[0] for a, b in pairwise(places) if a[:2] == b[:2]), INDEX_END)
    if fork < INDEX_END:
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


def compared_lines(rows: list[Document]) -> Iterator[str]:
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
