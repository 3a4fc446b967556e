"""Applies the requests of etcd's model. A request that is refused changes nothing."""

from __future__ import annotations

import operator
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from node.kv.model import (
    TTL_S_MAX,
    TTL_S_MIN,
    Alarm,
    Compact,
    Compare,
    Delete,
    Grant,
    Item,
    KeepAlive,
    Put,
    RefusedError,
    Result,
    Revoke,
    Select,
    Step,
    TimeToLive,
    Txn,
    Why,
    Write,
    arranged,
    needs_space,
    pack,
    upper_bound,
    without_value,
)
from node.kv.records import ITEMS, overlaid
from node.kv.state import State
from node.limits import KIB, LEASES_MAX

ALARMS_MAX: Final = 64
"""Two kinds for each of 15 members, twice."""
WORK_MAX: Final = 50_000
"""What one transaction may read: each key counts 1, and 1 more per KiB of its value. All replicas wait for
it, up to 0.2 s, and keep up to 50 MB."""
_STEP_WORK: Final = 10
_EVENTS_PER_WORK: Final = 16
_RELATIONS: Final = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}
_MISSING: Final = Item(b"", b"", 0, 0, 0)


def apply_write(state: State, request: Write, new_lease: int, bytes_max: int) -> bytes:
    """Apply a request. Return its encoded `Result`, which may have `bytes_max` bytes.

    `new_lease` is the id for a `Grant` that names none.
    """
    transaction = _Transaction(state)
    try:
        if state.alarms and needs_space(request):
            raise RefusedError(Why.NO_SPACE if state.alarms[0].kind == "NOSPACE" else Why.CORRUPT)
        if isinstance(request, Step):
            packed = pack(transaction.run(request))
        elif isinstance(request, TimeToLive):
            packed = pack(_describe(state, request))
        else:
            return pack(_administer(state, request, new_lease))
        if len(packed) > bytes_max:
            raise RefusedError(Why.RESULT_TOO_LARGE)
    except RefusedError as error:
        return pack(Result(state.revision, refused=error.why, oldest=error.oldest))
    transaction.commit()
    return packed


def _administer(
    state: State, request: Compact | Grant | Revoke | KeepAlive | Alarm, new_lease: int
) -> Result:
    match request:
        case Grant():
            return _grant(state, request, new_lease)
        case KeepAlive(lease):
            state.renew(lease, state.lease(lease).ttl_s)
            return _describe(state, TimeToLive(lease))
        case Revoke(lease):
            state.revoke(state.lease(lease).id)
        case Compact(revision):
            history = state.history
            if revision > state.revision:
                raise RefusedError(Why.FUTURE)
            if revision < history.oldest or 0 < revision == history.oldest:
                raise RefusedError(Why.COMPACTED, history.oldest)
            history.oldest, history.compacted_ms = revision, state.time_ms
        case Alarm():
            alarm = replace(request, raised=True)
            others = [one for one in state.alarms if one != alarm]
            is_named = request.raised or alarm in state.alarms
            state.alarms = [*others, alarm][-ALARMS_MAX:] if request.raised else others
            return Result(state.revision, alarms=[alarm] if is_named else ())
    return Result(state.revision)


def _grant(state: State, request: Grant, new_lease: int) -> Result:
    if request.ttl_s > TTL_S_MAX:
        raise RefusedError(Why.TTL_TOO_LARGE)
    if request.lease in state.leases:
        raise RefusedError(Why.LEASE_EXISTS)
    if len(state.leases) >= LEASES_MAX:
        raise RefusedError(Why.NO_SPACE)
    number = request.lease or new_lease  # no id comes twice, so a late renewal finds nothing
    while number in state.leases:
        number += 1 << 42
    state.renew(number, max(request.ttl_s, TTL_S_MIN))
    return _describe(state, TimeToLive(number))


def _describe(state: State, request: TimeToLive) -> Result:
    lease = state.lease(request.lease)
    found = map(state.get, state.keys_of(lease.id) if request.keys else ())
    items = [without_value(item) for item in found if item]
    left_s = (lease.deadline_ms - state.time_ms) // 1000
    return Result(state.revision, items, lease=lease.id, ttl_s=lease.ttl_s, left_s=left_s)


class _Transaction:
    """Runs steps without changing the state, until `commit`.

    As in etcd, a step sees the changes of the steps before it, but a compare does not.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._work = 0
        self._changes: dict[bytes, Item | None] = {}

    def run(self, step: Step) -> Result:
        """Run one step. Raises `RefusedError`."""
        self._charge(_STEP_WORK)
        match step:
            case Put():
                return self._put(step)
            case Delete():
                return self._delete(step)
            case Select():
                return self._select(step)
            case Txn(compares, then, otherwise):
                succeeded = all(map(self._holds, compares))
                results = [self.run(inner) for inner in (then if succeeded else otherwise)]
                return Result(self._revision, succeeded=succeeded, results=results)

    def commit(self) -> None:
        """Make all changes, at one revision."""
        revision = self._revision
        for name, item in self._changes.items():
            if item is None:
                self._state.remove(name[len(ITEMS) :], revision)
            else:
                self._state.put(item.key, item.value, revision, item.lease)

    @property
    def _revision(self) -> int:
        return self._state.revision + bool(self._changes)

    def _put(self, step: Put) -> Result:
        old, revision = self._state.get(step.key), self._state.revision + 1
        if old is None and (step.keep_value or step.keep_lease):
            raise RefusedError(Why.KEY_NOT_FOUND)
        if step.lease:
            self._state.lease(step.lease)
        base = old or _MISSING
        if step.previous or step.keep_value:
            self._charge(len(base.value) // KIB)
        self._changes[ITEMS + step.key] = Item(
            step.key,
            base.value if step.keep_value else step.value,
            base.create_revision or revision,
            revision,
            base.version + 1,
            base.lease if step.keep_lease else step.lease,
        )
        return Result(revision, [old] if old and step.previous else ())

    def _delete(self, step: Delete) -> Result:
        """A delete may remove any number of keys. Without `previous`, it keeps none of their values."""
        items = list(self._read(self._rows(step.key, step.end))) if step.previous else ()
        names = [name for name, _ in self._rows(step.key, step.end)]
        self._changes |= dict.fromkeys(names)
        return Result(self._revision, items, len(names))

    def _select(self, step: Select) -> Result:
        found = list(self._read(self._rows(step.key, step.end, step.revision)))
        if step.sort_by == "value":  # views have no order
            found = [replace(item, value=bytes(item.value)) for item in found]
        items, more = arranged(step, found)
        return Result(self._revision, items, len(found), more)

    def _rows(self, key: bytes, end: bytes, revision: int = 0) -> Iterator[tuple[bytes, Item]]:
        state = self._state
        if revision > 0:
            state.require(revision, state.history.oldest)
            self._charge(sum(1 for _ in state.history.since(revision + 1)) // _EVENTS_PER_WORK)
            return state.scan(key, end, revision)
        self._charge(len(self._changes) // _EVENTS_PER_WORK)
        return overlaid(
            state.scan(key, end), self._changes, ITEMS + key, ITEMS + upper_bound(key, end)
        )

    def _read(self, rows: Iterator[tuple[bytes, Item]]) -> Iterator[Item]:
        for _, item in rows:
            self._charge(1 + (len(item.key) + len(item.value)) // KIB)
            yield item

    def _charge(self, work: int) -> None:
        self._work += work
        if self._work > WORK_MAX:
            raise RefusedError(Why.TOO_MUCH_WORK)

    def _holds(self, compare: Compare) -> bool:
        relation, kind = _RELATIONS[compare.relation], type(compare.operand)
        holds = kind is int and relation(0, compare.operand)
        self._charge(_STEP_WORK)
        for item in self._read(self._state.scan(compare.key, compare.end)):
            holds = relation(kind(getattr(item, compare.field)), compare.operand)
            if not holds:
                break
        return bool(holds)
