"""Watches: the guarantees of etcd's API, after the validators of its robustness tests.

    write   ((key, value), …)   one transaction; a value is unique, or None for a delete; at least one is a
                                put. Its position is its revision.
    read    (first, key)        watch from revision `first`; key None: all keys.
            → (last, events)    "these are all events up to `last`"; each: (revision, key, value, previous)

A watch that resumes, or that is told the progress, is just another read. So completeness covers both.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator
from itertools import accumulate, islice, pairwise
from typing import Any, Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import History, HistoryError, Status

NAME: Final = "watches"
_ANOMALIES_MAX: Final = 100
"""Some take a pass over all events."""
_Changes = defaultdict[int, dict[Hashable, Hashable]]
"""For each revision, the new value of each key that it is known to change."""


def check_watches(history: History) -> Finding:
    """Check every answer of every watch. Raises HistoryError."""
    for op in history.operations:
        if not _is_well_formed(op):
            raise HistoryError(op.line, f"{op}: not an operation of the model watch")
    writes = [op for op in history.operations if op.f == "write" and op.status is not Status.FAIL]
    reads: list[Any] = [
        op for op in history.operations if op.f == "read" and op.status is Status.OK
    ]
    wrong = list(islice(_violations(writes, reads), _ANOMALIES_MAX))
    if wrong:
        return listed(NAME, wrong, {})
    events = [event for op in reads for event in op.result[1]]
    acked = {op.position for op in writes if op.status is Status.OK}
    seen = len(acked & {event[0] for event in events})
    reason = f"the watchers saw {seen:,} of {len(acked):,} acknowledged writes"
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


def _violations(writes: list[Any], reads: list[Any]) -> Iterator[Anomaly]:
    at: dict[int, Any] = {}
    changes: _Changes = defaultdict(dict)
    contradictions = list(_collect_changes(writes, reads, changes, at))
    yield from _falling_revisions(writes, reads, at)
    yield from contradictions
    past = _Past(writes, reads, changes, at)
    for revision, op in at.items():
        for key, value in op.argument:  # a delete has an event only if it has found its key
            if value is None and not past.allows(key, revision, None):
                changes[revision].setdefault(key, None)
    revisions = sorted(changes)
    for op in reads:
        (first, only), (last, events) = op.argument, op.result
        got = [(revision, key) for revision, key, _, _ in events]
        inside = revisions[bisect_left(revisions, first) : bisect_right(revisions, last)]
        due = {(one, key) for one in inside for key in changes[one] if only in (None, key)}
        if any(one[0] > other[0] for one, other in pairwise(got)):
            yield Anomaly("out-of-order", f"out of order: {op}", [op])
        if len(set(got)) < len(got):
            yield Anomaly("duplicate", f"an event came twice: {op}", [op])
        for name, what, found in (
            ("missing-event", "missing", due - set(got)),
            ("unexpected", "not asked for", set(got) - due),
        ):
            for one, key in sorted(found, key=repr):
                text = f"{what}: key {key!r} at revision {one}: {op}"
                yield Anomaly(name, text, [op, at[one]] if one in at else [op])
    yield from _wrong_previous(reads, past)
    for revision in revisions:
        if revision not in at and not past.may_hide_puts(revision, changes[revision]):
            text = f"missing: revision {revision} has the deletes of a write, but not its puts"
            yield Anomaly("missing-event", text, _watchers(reads, revision))


def _watchers(reads: list[Any], revision: int) -> list[Any]:
    """Return the first read that has an event of a revision."""
    return list(islice((op for op in reads if any(x[0] == revision for x in op.result[1])), 1))


def _falling_revisions(
    writes: list[Any], reads: list[Any], at: dict[int, Any]
) -> Iterator[Anomaly]:
    """Check that a write has a higher revision than any answer or event had before it began."""
    acked = [(op.position, op) for op in writes if op.status is Status.OK]
    told = [(op.ret, revision) for revision, op in acked]
    told += [(op.ret, op.result[1][-1][0]) for op in reads if op.result[1]]
    told.sort()
    highest = [0, *accumulate((revision for _, revision in told), max)]
    for revision, op in acked + [one for one in at.items() if one[1].status is not Status.OK]:
        if revision <= (before := highest[bisect_left(told, (op.call,))]):
            how = f"fell from {before} to" if revision < before else "stayed at"
            yield Anomaly("wrong-revision", f"the revision {how} {revision}: {op}", [op])


def _collect_changes(
    writes: list[Any], reads: list[Any], changes: _Changes, at: dict[int, Any]
) -> Iterator[Anomaly]:
    """Find the revision of each write, by its answer or by an event. Yield the contradictions."""
    writers = {step: op for op in writes for step in op.argument if step[1] is not None}
    placed = [(op.position, op) for op in writes if op.status is Status.OK]
    events = sorted({event[:3] for op in reads for event in op.result[1]}, key=repr)
    placed += [(event[0], writers[event[1:]]) for event in events if event[1:] in writers]
    revision_of: dict[int, int] = {}
    for revision, op in placed:
        if at.setdefault(revision, op) is not op:
            text = f"two writes have revision {revision}: {op}"
            yield Anomaly("wrong-revision", text, [op, at[revision]])
        if revision_of.setdefault(op.number, revision) != revision:
            text = f"one write has the revisions {revision_of[op.number]} and {revision}: {op}"
            yield Anomaly("wrong-revision", text, [op])
        changes[revision] |= {key: value for key, value in op.argument if value is not None}
    unplaced = {step for op in writes if op.number not in revision_of for step in op.argument}
    for revision, key, value in events:
        if (key, value) not in (at[revision].argument if revision in at else unplaced):
            text = f"nobody wrote {value!r} to key {key!r} at revision {revision}"
            yield Anomaly("unwritten", text, _watchers(reads, revision))
        changes[revision][key] = value


class _Past:
    """The values that each key may have had. A write of unknown outcome may hide where nobody watched."""

    def __init__(
        self, writes: list[Any], reads: list[Any], changes: _Changes, at: dict[int, Any]
    ) -> None:
        self._versions: defaultdict[Hashable, list[tuple[int, Hashable]]] = defaultdict(list)
        for revision in sorted(changes):
            steps = dict(at[revision].argument) if revision in at else {}
            for key, value in (steps | changes[revision]).items():
                self._versions[key].append((revision, value))
        placed = {op.number for op in at.values()}
        self._unplaced = [op.argument for op in writes if op.number not in placed]
        self._hidden = {step for steps in self._unplaced for step in steps}
        self._placed = {step for op in at.values() for step in op.argument}
        self._taken = _merged((revision, revision) for revision in at)
        spans = defaultdict(list)
        for op in reads:
            spans[op.argument[1]].append((op.argument[0], op.result[0]))
        self.watched = {only: _merged(own) for only, own in spans.items()}

    def latest(self, key: Hashable, revision: int) -> tuple[int, Hashable]:
        """Return the revision and the value of the last known write to a key before a revision."""
        place = bisect_left(self._versions[key], (revision,))
        return self._versions[key][place - 1] if place else (0, None)

    def may_hide_puts(self, revision: int, seen: dict[Hashable, Hashable]) -> bool:
        """Tell whether some write has the deletes that were seen, and only puts that nobody watched."""
        keys = {only for only, spans in self.watched.items() if _covers(spans, revision, revision)}
        return any(
            seen.items() <= set(steps)
            and all(value is None or keys.isdisjoint((None, key)) for key, value in steps)
            for steps in self._unplaced
        )

    def allows(self, key: Hashable, revision: int, value: Hashable) -> bool:
        """Tell whether a key may have had a value right before a revision."""
        since, latest = self.latest(key, revision)
        if value == latest:
            return True
        is_older_than_history = not since and (key, value) not in self._placed
        if not is_older_than_history and (key, value) not in self._hidden:
            return False
        known = _merged([*self._taken, *self.watched.get(None, ()), *self.watched.get(key, ())])
        return not _covers(known, since + 1, revision - 1)


def _merged(spans: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    found: list[tuple[int, int]] = []
    for first, last in sorted(spans):
        if found and first <= found[-1][1] + 1:
            found[-1] = found[-1][0], max(last, found[-1][1])
        elif first <= last:
            found.append((first, last))
    return found


def _covers(spans: list[tuple[int, int]], first: int, last: int) -> bool:
    return first > last or any(low <= first and last <= high for low, high in spans)


def _wrong_previous(reads: list[Any], past: _Past) -> Iterator[Anomaly]:
    """Check the previous value of each event.

    A watcher that skips or repeats revisions may begin at a compaction, which has removed that value.
    """
    complete = {event[:2] for op in reads for event in op.result[1] if event[3] is not None}
    for op in reads:
        first, only = op.argument
        for revision, key, _, previous in op.result[1]:
            if past.allows(key, revision, previous):
                continue
            since, before = past.latest(key, revision)
            has_jumped = (revision, key) in complete or not _covers(
                past.watched[only], since, first
            )
            if not (previous is None and revision == first and has_jumped):
                text = f"before revision {revision}, key {key!r} was {before!r}, not {previous!r}: {op}"
                yield Anomaly("wrong-previous", text, [op])
