"""Materialised views: an operator of `windows` whose results are a log.

One transaction writes the new results to the log NAME, and the operator's state with its offsets to
NAME.state. So after any crash, each result is there exactly once.
"""

from __future__ import annotations

import contextlib
import math
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa
from msgspec.structs import replace

from cluster.analytics.catalog import Catalog, View, id_of
from cluster.analytics.fields import is_storable, is_unicode, object_of
from cluster.analytics.gaps import start_of
from cluster.analytics.rows import field_of, values_in
from cluster.analytics.source import Source
from cluster.analytics.windows import FUNCTIONS, Fields, Operator, Result, Stamp, State
from cluster.client.types import ClientError
from cluster.dlog.admin import Admin
from cluster.dlog.changes import LogExistsError, NoSuchLogError
from cluster.dlog.consumer import Consumer
from cluster.dlog.errors import LogError, TrimmedError
from cluster.dlog.transactional import TransactionalProducer
from cluster.system.closing import Closing
from node.dlog.catalog import LogSpec
from node.dlog.records import RECORD_BYTES_MAX, Record
from node.limits import MIB

STEP_ROWS: Final = 50_000
"""Records of all partitions between two transactions."""
STATE_BYTES_MAX: Final = 32 * MIB
"""Each transaction writes the whole state."""
RESULTS_MAX: Final = 1_000_000
"""Of one step. Only a join can have so many."""
OVERLAP_MAX: Final = 100
"""Sliding windows that have the same record."""
SKEW_MS_MAX: Final = 60_000
"""By which the clock of a producer may be ahead."""
_RESULT_BYTES_MAX: Final = RECORD_BYTES_MAX - 100
_PART_BYTES: Final = MIB
_FIRST: Final = b"state"
"""The key of the first part of a state."""


def create_view(admin: Admin, view: View) -> View:
    """Check a view, create its logs, and list it. Return it with its `ids`. Raises `ClientError`."""
    sources = [admin.log(name) for name in view.logs]
    if wrong := [function for function, _ in view.aggregates if function not in FUNCTIONS]:
        raise LogError(f"there is no function {wrong[0]}; there are: {', '.join(FUNCTIONS)}")
    if view.kind == "join" and (not view.keys or view.aggregates):
        raise LogError("a join needs the columns that must be equal, and has no aggregates")
    if view.size_ms < 1 or (
        view.kind == "slide" and not 0 < view.step_ms <= view.size_ms <= OVERLAP_MAX * view.step_ms
    ):
        raise LogError(
            f"a window must last at least 1 ms. A sliding one lasts 1 to {OVERLAP_MAX} steps"
        )
    if taken := {view.name, view.state_log} & {log.name for log in admin.logs()}:
        raise LogExistsError(f"the log {min(taken)} already exists")
    starts = tuple(_first_offsets(admin, log) for log in sources)
    view = replace(view, starts=starts, ahead_ms=view.ahead_ms or 0)
    state = admin.create(view.state_log)
    view = replace(view, ids=tuple(map(id_of, (admin.create(view.name), state, *sources))))
    Catalog(admin).put_view(view)
    return view


def _ahead_ms_max(view: View) -> float:
    """Return how far a plausible timestamp is ahead of its append. That suffices to close the current window."""
    if view.ahead_ms is None:
        return math.inf
    return view.ahead_ms + view.size_ms + view.lateness_ms + SKEW_MS_MAX


def _first_offsets(admin: Admin, log: LogSpec) -> tuple[int, ...]:
    spans, segments = admin.offsets(log), Catalog(admin).segments(id_of(log))
    return tuple(segments[n][0].start if segments[n] else x.start for n, x in spans.items())


def drop_view(admin: Admin, name: str) -> None:
    """Remove a view with its logs. Raises `ClientError`."""
    catalog = Catalog(admin)
    view = next((each for each in catalog.views() if each.name == name), None)
    if view is None:
        raise NoSuchLogError(f"there is no view {name!r}; see: raftdeck view ls")
    catalog.drop_view(view)
    for log in admin.logs():
        if id_of(log) in view.ids[:2]:
            with contextlib.suppress(NoSuchLogError):
                admin.remove(log)


def state_of(admin: Admin, view: View) -> State:
    """Read the newest committed state. Raises `ClientError`."""
    parts: list[bytes] = []
    with Consumer(admin.endpoints, view.state_log, follow=False, timeout=admin.timeout) as consumer:
        while not consumer.has_ended:
            with contextlib.suppress(TrimmedError):
                for entry in consumer.poll():
                    parts = [*(() if entry.key == _FIRST else parts), entry.value or b""]
    if not parts and not admin.offsets(view.state_log)[0].start:
        return State([{} for _ in view.logs], [{} for _ in view.logs])
    try:
        return msgspec.json.decode(b"".join(parts), type=State)
    except msgspec.DecodeError as error:
        raise LogError(f"{view.state_log} was changed ({error}); create the view again") from None


class Runner(Closing):
    """Keeps one view up to date. After any error, make a new one: it continues at the committed state."""

    def __init__(self, admin: Admin, directory: Path, view: View) -> None:
        self._admin, self._view = admin, view
        self._log, self._state_log, *sources = logs = [
            *map(admin.log, (view.name, view.state_log, *view.logs))
        ]
        if tuple(map(id_of, logs)) != view.ids:
            raise LogError("one of its logs was removed and created again; create the view again")
        self._sources = [Source(admin, directory, log) for log in sources]
        # This first: it aborts the transaction of an earlier runner, so that the state is the last word.
        self._producer = TransactionalProducer(
            admin.endpoints, f"view {view.name[:200]}", expire_s=60, timeout=admin.timeout
        )
        try:
            self._state = state_of(admin, view)
        except ClientError:
            self.close()
            raise
        self._operator = Operator(view, self._state)
        self._front = self._state.front

    def close(self) -> None:
        """Close the connections."""
        self._producer.close()

    def step(self) -> bool:
        """Process some records, and commit. Tell whether more are waiting. Raises `ClientError`, OSError."""
        state, results = self._state, list[Result]()
        for source in self._sources:
            source.look()
        if not (behind := self._behind()):
            return False
        # Only the partitions with the oldest records read on. So the others do not fill the state.
        oldest = min(state.newest[side].get(number, 0) for side, number in behind)
        chosen = [
            (side, n)
            for side, n in behind
            if state.newest[side].get(n, 0)
            <= max(oldest, state.watermark) + self._view.lateness_ms + self._view.size_ms
        ]
        for side, source in enumerate(self._sources):
            source.checkpoint(number for its, number in chosen if its == side)
        for side, number in chosen:
            self._take(
                side, number, self._read(side, number, 1 + STEP_ROWS // len(chosen)), results
            )
        # A partition that is read to its end does not hold the watermark back. An open transaction does.
        waiting = [
            (side, n)
            for side, x in enumerate(self._sources)
            for n, place in x.places.items()
            if place.oldest
        ]
        times = [state.newest[side].get(number, 0) for side, number in (*self._behind(), *waiting)]
        newest = (
            min(times)
            if times
            else max((x for own in state.newest for x in own.values()), default=0)
        )
        results += self._operator.advance(newest - self._view.lateness_ms)
        state.front = self._front
        self._commit(results)
        return bool(self._behind())

    def _behind(self) -> list[tuple[int, int]]:
        return [
            (side, number)
            for side, source in enumerate(self._sources)
            for number, place in source.places.items()
            if self._state.offsets[side].get(number, 0) < place.stable
        ]

    def _read(self, side: int, number: int, rows_max: int) -> pa.Table:
        offsets, source = self._state.offsets[side], self._sources[side]
        starts = self._view.starts[side] if self._view.starts else None
        start = offsets.get(number, start_of(starts, number, source.first_offset(number)))
        rows, offsets[number] = source.read(number, start, rows_max)
        self._state.missed += source.missing(number, range(start, offsets[number]))
        return rows

    def _take(self, side: int, number: int, rows: pa.Table, results: list[Result]) -> None:
        state, newest = self._state, self._state.newest[side].get(number, 0)
        times, appended = (rows[x].cast(pa.int64()).to_pylist() for x in ("time", "appended"))
        ahead_ms_max, newest_at = _ahead_ms_max(self._view), None
        for at, (time_ms, appended_ms, key, value) in enumerate(
            zip(times, appended, rows["key"].to_pylist(), values_in(rows), strict=True)
        ):
            if time_ms > appended_ms + ahead_ms_max:
                state.count_unread(
                    "the time is in the future, and closes no window; see view create --ahead"
                )
            elif time_ms > newest:
                newest, newest_at = time_ms, at
            if time_ms < state.watermark:
                state.count_late(time_ms)
            else:
                results += self._operator.add(side, time_ms, _fields(self._view, state, key, value))
            if len(results) > RESULTS_MAX:
                raise LogError(
                    "the join has too many results; choose more columns or a shorter time"
                )
        state.newest[side][number] = newest
        if newest_at is not None and (self._front is None or newest > self._front.time_ms):
            offset = rows["offset"][newest_at].as_py()
            self._front = Stamp(newest, self._view.logs[side], number, offset)

    def _commit(self, results: list[Result]) -> None:
        records = [
            x
            for x in map(_record_of, results)
            if len(x.value or b"") + len(x.key or b"") < _RESULT_BYTES_MAX
        ]
        self._state.missed += len(results) - len(records)
        encoded = msgspec.json.encode(self._state)
        if len(encoded) > STATE_BYTES_MAX:
            raise LogError(
                f"its open windows take over {STATE_BYTES_MAX // MIB} MiB; choose fewer keys or a shorter time"
            )
        parts = [
            Record(encoded[at : at + _PART_BYTES], None if at else _FIRST)
            for at in range(0, len(encoded), _PART_BYTES)
        ]
        with self._producer.transaction():
            self._producer.send_many(self._log, records)
            first = self._producer.send_many(self._state_log, parts).result()
        self._admin.trim(self._state_log, 0, first.offset)


def _fields(view: View, state: State, key: str | None, value: str | bytes | None) -> Fields:
    """Return the fields that a view needs of a record, and count those that it cannot read."""
    used = {*view.keys, *(column for _, column in view.aggregates)} - {"key"}
    found = {} if value is None else object_of(value)
    if found is None:
        found = {}
        if used:
            state.count_unread("the value is not a JSON object, so its fields are NULL")
    fields = {x: y for x, y in found.items() if is_unicode(x)} if view.kind == "join" else {}
    fields |= {x: found[field_of(x)] for x in used if field_of(x) in found}
    for name, own in fields.items():
        if type(own) is not int and not is_storable(own):
            fields[name] = None
            # A join has any field, and the state must not grow with their names.
            which = f'the field "{name}"' if name in used else "a field"
            state.count_unread(f"{which} is NaN, infinite or not UTF-8, and is read as NULL")
    return fields | {"key": key}


def _record_of(result: Result) -> Record:
    """A field `key` becomes the key of the record, because a table has that column anyway."""
    time_ms, fields = result
    key = fields.pop("key", None)
    return Record(
        msgspec.json.encode(fields), None if key is None else key.encode(), max(1, time_ms)
    )
