"""Watches: the guarantees of etcd's API, after the validators of its robustness tests.

    write   ((key, value), …)   one transaction; a value is unique, or None for a delete; at least one is a
                                put. Its position is its revision.
    read    (first, key)        watch from revision `first`; key None: all keys.
            → (last, events)    "these are all events up to `last`"; each: (revision, key, value, previous)

A watch that resumes, or that is told the progress, is just another read. So completeness covers both.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterator
from itertools import accumulate, groupby, islice, pairwise
from operator import itemgetter
from typing import Any, Final

from cluster.check.history import History, HistoryError, Operation, Status
from cluster.check.verdict import Finding, Verdict

NAME: Final = "watches"
_SHOWN_MAX: Final = 10
_Changes = defaultdict[int, dict[Hashable, Hashable]]
"""For each revision, the new value of each key that it is known to change."""


def check_watches(history: History) -> Finding:
    """Check every answer of every watch. Raises HistoryError."""
    for op in history.operations:
        if not _is_well_formed(op):
            raise HistoryError(op.line, f"{op}: this is no operation of the model watch")
    writes = [op for op in history.operations if op.f == "write" and op.status is not Status.FAIL]
    reads: list[Any] = [
        op for op in history.operations if op.f == "read" and op.status is Status.OK
    ]
    wrong = list(islice(_violations(writes, reads), _SHOWN_MAX))
    if wrong:
        return Finding(NAME, Verdict.FAIL, wrong[0], wrong)
    events = [event for op in reads for event in op.result[1]]
    acked = {op.position for op in writes if op.status is Status.OK}
    seen = len(acked & {event[0] for event in events})
    reason = f"they saw {seen:,} of {len(acked):,} acknowledged writes"
    facts = {"events": len(events), "writes": len(acked), "seen": seen}
    if 2 * seen <= len(acked):
        return Finding(NAME, Verdict.UNKNOWN, f"{reason}; that is too few", [], facts)
    return Finding(
        NAME,
        Verdict.PASS,
        f"{len(events):,} events, in order and without a gap; {reason}",
        [],
        facts,
    )


def _is_well_formed(op: Any) -> bool:
    is_ok = op.status is Status.OK
    match op.f, op.argument, op.result if is_ok else (0, ()):
        case "write", [*steps], _:
            return all(_has(step, 2) for step in steps) and not (is_ok and op.position is None)
        case "read", [int(), _], [int(), [*events]]:
            return all(_has(event, 4) and type(event[0]) is int for event in events)
    return False


def _has(row: object, length: int) -> bool:
    return isinstance(row, tuple) and len(row) == length


def _violations(writes: list[Any], reads: list[Any]) -> Iterator[str]:
    yield from _falling_revisions([op for op in writes if op.status is Status.OK])
    changes: _Changes = defaultdict(dict)
    yield from _collect_changes(writes, reads, changes)
    revisions = sorted(changes)
    for op in reads:
        (first, only), (last, events) = op.argument, op.result
        got = [(revision, key) for revision, key, _, _ in events]
        inside = revisions[bisect_left(revisions, first) : bisect_right(revisions, last)]
        due = {(one, key) for one in inside for key in changes[one] if only in (None, key)}
        if any(one[0] > other[0] for one, other in pairwise(got)):
            yield f"out of order: {op}"
        if len(set(got)) < len(got):
            yield f"an event came twice: {op}"
        for what, found in (("missing", due - set(got)), ("not asked for", set(got) - due)):
            yield from (
                f"{what}: key {key!r} at revision {one}: {op}"
                for one, key in sorted(found, key=repr)
            )
    yield from _wrong_previous(reads, writes)


def _falling_revisions(acked: list[Operation]) -> Iterator[str]:
    acked.sort(key=lambda op: op.ret)
    ends, highest = (
        [op.ret for op in acked],
        [0, *accumulate((op.position or 0 for op in acked), max)],
    )
    for op in acked:
        if (op.position or 0) <= (before := highest[bisect_left(ends, op.call)]):
            yield f"the revision fell from {before} to {op.position}: {op}"


def _collect_changes(writes: list[Any], reads: list[Any], changes: _Changes) -> Iterator[str]:
    """Find the revision of each write, by its answer or by an event. Yield the contradictions."""
    writers = {step: op for op in writes for step in op.argument if step[1] is not None}
    placed = [(op.position, op) for op in writes if op.status is Status.OK]
    events = sorted({event[:3] for op in reads for event in op.result[1]}, key=repr)
    placed += [(event[0], writers[event[1:]]) for event in events if event[1:] in writers]
    at: dict[int, Any] = {}
    revision_of: dict[int, int] = {}
    for revision, op in placed:
        if at.setdefault(revision, op) is not op:
            yield f"two writes have revision {revision}: {op}"
        if revision_of.setdefault(op.number, revision) != revision:
            yield f"one write has the revisions {revision_of[op.number]} and {revision}: {op}"
        changes[revision] |= {key: value for key, value in op.argument if value is not None}
    unplaced = {step for op in writes if op.number not in revision_of for step in op.argument}
    for revision, key, value in events:
        if (key, value) not in (at[revision].argument if revision in at else unplaced):
            yield f"nobody wrote {value!r} to key {key!r} at revision {revision}"
        changes[revision][key] = value


def _wrong_previous(reads: list[Any], writes: list[Any]) -> Iterator[str]:
    """Follow each key through answers without a gap between them.

    Only here is it known whether a delete has found its key, and so must have an event.
    """
    acked = {op.position: op.argument for op in writes if op.status is Status.OK}
    newest: dict[Hashable, dict[Hashable, Hashable]] = {}
    reached: dict[Hashable, int] = {}
    for op in sorted(reads, key=lambda op: op.argument[0]):
        (first, only), (last, events) = op.argument, op.result
        if only not in reached or first > reached[only] + 1:
            newest[only], reached[only] = {}, first - 1
        known = newest[only]
        for revision, same in groupby((x for x in events if x[0] > reached[only]), itemgetter(0)):
            for _, key, value, previous in same:
                if (before := known.get(key, previous)) != previous:
                    yield f"before revision {revision}, key {key!r} was {before!r}, not {previous!r}: {op}"
                known[key] = value
            lost = [key for key, value in acked.get(revision, ()) if known.get(key, value) != value]
            yield from (f"missing: key {key!r} at revision {revision}: {op}" for key in lost)
        reached[only] = max(reached[only], last)
