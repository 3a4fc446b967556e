"""Applies the requests of etcd's model. A request that is refused changes nothing."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from node.kv.model import (
    TO_THE_END,
    TTL_S_MAX,
    TTL_S_MIN,
    Access,
    Alarm,
    Compact,
    Compare,
    Delete,
    Grant,
    Item,
    KeepAlive,
    Put,
    RefusedError,
    Revoke,
    Select,
    Step,
    StoreResult,
    TimeToLive,
    Txn,
    Why,
    Write,
    arranged,
    count_writes,
    needs_space,
    pack,
    upper_bound,
    without_value,
)
from node.kv.records import ACCESS, ITEMS, overlaid
from node.kv.reserved import Scope, is_reserved
from node.kv.state import Removal, Rows, State, Steps, without_reserved
from node.limits import KIB, LEASES_MAX

ALARMS_MAX: Final = 64
"""Two kinds for each of 15 members, twice."""
WORK_MAX: Final = 50_000
"""What one transaction may read: each key counts 1, and 1 more per KiB of its value. Later writes wait for
it, up to 0.2 s, and all replicas keep up to 50 MB."""
_STEP_WORK: Final = 10
_EVENTS_PER_WORK: Final = 16
_WIDE_WRITES: Final = 1_024
_WIDE_WORK: Final = 600_000
"""Each step that reads passes the changes of the steps before it. A transaction with more than `_WIDE_WRITES`
writes has this extra allowance for that: 4,096 deletes need 4,096² / 2 / 16, and take about a second. A smaller
one must not have it, because logs of earlier versions hold such transactions, and only such.

These five decide which transactions are refused. A change would replay stored logs differently."""
_MISSING: Final = Item(b"", b"", 0, 0, 0)


def apply_write(
    state: State, request: Write, new_lease: int, bytes_max: int, scope: Scope = Scope.PLAIN
) -> Steps[bytes]:
    """Apply a request. Return its encoded `StoreResult`, which may have `bytes_max` bytes.

    `new_lease` is the id for a `Grant` that names none.
    """
    transaction = _Transaction(state, _allowance(request), scope)
    try:
        if state.alarms and scope is not Scope.INTERNAL and needs_space(request):
            raise RefusedError(Why.NO_SPACE if state.alarms[0].kind == "NOSPACE" else Why.CORRUPT)
        if isinstance(request, Step):
            packed = pack((yield from transaction.run(request)))
        elif isinstance(request, TimeToLive):
            packed = pack((yield from _time_to_live(state, request, bytes_max)))
        elif isinstance(request, Revoke):
            yield from state.revoke(state.lease(request.lease).id)
            return pack(StoreResult(state.revision))
        else:
            return pack(_administer(state, request, new_lease))
        if len(packed) > bytes_max:
            raise RefusedError(Why.RESULT_TOO_LARGE)
    except RefusedError as error:
        return pack(StoreResult(state.revision, refused=error.why, oldest=error.oldest))
    yield from transaction.commit()
    return packed


def _allowance(request: Write) -> int:
    if not isinstance(request, Txn) or Txn not in map(type, (*request.then, *request.otherwise)):
        return 0
    return _WIDE_WORK if count_writes(request) > _WIDE_WRITES else 0


def _administer(
    state: State, request: Compact | Grant | KeepAlive | Alarm | Access, new_lease: int
) -> StoreResult:
    match request:
        case Grant():
            return _grant(state, request, new_lease)
        case KeepAlive(lease):
            state.renew(lease, state.lease(lease).ttl_s)
            return _describe(state, lease, [])
        case Compact(revision):
            history = state.history
            if revision > state.revision:
                raise RefusedError(Why.FUTURE)
            if revision < history.oldest or 0 < revision == history.oldest:
                raise RefusedError(Why.COMPACTED, history.oldest)
            history.oldest, history.compacted_ms = revision, state.time_ms
        case Access(version) if version == state.access.version + 1:
            state.access = state.pending[ACCESS] = request
            return StoreResult(state.revision, succeeded=True)
        case Alarm():
            alarm = replace(request, raised=True)
            others = [one for one in state.alarms if one != alarm]
            is_named = request.raised or alarm in state.alarms
            state.alarms = [*others, alarm][-ALARMS_MAX:] if request.raised else others
            return StoreResult(state.revision, alarms=[alarm] if is_named else ())
    return StoreResult(state.revision)


def _grant(state: State, request: Grant, new_lease: int) -> StoreResult:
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
    return _describe(state, number, [])


def _time_to_live(state: State, request: TimeToLive, bytes_max: int) -> Steps[StoreResult]:
    lease = state.lease(request.lease)
    keys = (yield from state.keys_of(lease.id)) if request.keys else []
    if sum(map(len, keys)) > bytes_max:
        raise RefusedError(Why.RESULT_TOO_LARGE)
    items = []
    for key in keys:
        item = state.get(key)
        assert item is not None, "a lease lists only keys that exist"
        assert item.lease == lease.id, "a key belongs to one lease"
        items.append(without_value(item))
        if state.must_pause(1 + len(item.value) // KIB):
            yield
    return _describe(state, lease.id, items)


def _describe(state: State, number: int, items: list[Item]) -> StoreResult:
    lease = state.lease(number)
    left_s = (lease.deadline_ms - state.time_ms) // 1000
    return StoreResult(state.revision, items, lease=lease.id, ttl_s=lease.ttl_s, left_s=left_s)


class _Transaction:
    """Runs steps without changing the state, until `commit`.

    As in etcd, a step sees the changes of the steps before it, but a compare does not.
    """

    def __init__(self, state: State, allowance: int, scope: Scope) -> None:
        self._state = state
        self._hides_reserved = scope is Scope.ETCD
        self._spares_reserved = scope in (Scope.NATIVE, Scope.ETCD)
        self._work = 0
        self._allowance = allowance
        self._writes: list[Item | Removal] = []
        """In order. No key is put twice (`model.unpack_write`)."""
        self._deleted_from = b""
        """The first key of all deletes `TO_THE_END`. No other delete can come before a put of its keys."""
        self._changes: dict[bytes, Item | None] = {}
        """The first `_merged` writes by name. Only a later step that reads needs them."""
        self._merged = 0

    def run(self, step: Step) -> Steps[StoreResult]:
        """Run one step. Raises `RefusedError`."""
        self._charge(_STEP_WORK)
        if self._state.must_pause(1):
            yield
        match step:
            case Put():
                return self._put(step)
            case Delete():
                return (yield from self._delete(step))
            case Select():
                return (yield from self._select(step))
            case Txn(compares, then, otherwise):
                succeeded, results = True, []
                for compare in compares:
                    succeeded = succeeded and (yield from self._holds(compare))
                for inner in then if succeeded else otherwise:
                    results.append((yield from self.run(inner)))
                return StoreResult(self._revision, succeeded=succeeded, results=results)

    def commit(self) -> Steps[None]:
        """Make all changes, at one revision."""
        revision = self._revision
        for write in self._writes:
            if isinstance(write, Removal):
                yield from self._state.remove_all(write, revision)
            else:
                self._state.put(write.key, write.value, revision, write.lease)
        assert self._state.revision == revision, "the result names the revision of the changes"

    @property
    def _revision(self) -> int:
        return self._state.revision + bool(self._writes)

    def _put(self, step: Put) -> StoreResult:
        old, revision = self._state.get(step.key), self._state.revision + 1
        is_covered = self._deleted_from and step.key >= self._deleted_from
        if is_covered and not (self._spares_reserved and is_reserved(step.key)):
            old = None
        if old is None and (step.keep_value or step.keep_lease):
            raise RefusedError(Why.KEY_NOT_FOUND)
        if step.lease:
            self._state.lease(step.lease)
        base = old or _MISSING
        if step.previous or step.keep_value:
            self._charge(len(base.value) // KIB)
        item = Item(
            step.key,
            base.value if step.keep_value else step.value,
            base.create_revision or revision,
            revision,
            base.version + 1,
            base.lease if step.keep_lease else step.lease,
        )
        self._writes.append(item)
        return StoreResult(revision, [old] if old and step.previous else ())

    def _delete(self, step: Delete) -> Steps[StoreResult]:
        """A delete may remove any number of keys. Without `previous`, it keeps none of their values."""
        items = (yield from self._read(self._deletable(step))) if step.previous else ()
        removal = yield from self._state.find_removal(self._deletable(step))
        if removal.names:
            self._writes.append(removal)
        if step.end == TO_THE_END:
            self._deleted_from = min(step.key, self._deleted_from or step.key)
        return StoreResult(self._revision, items, len(removal.names))

    def _deletable(self, step: Delete) -> Rows:
        rows = self._rows(step.key, step.end)
        if step.end and self._spares_reserved:
            return without_reserved(rows, step.key, step.end)
        return self._visible(rows, step)

    def _visible(self, rows: Rows, step: Select | Delete | Compare) -> Rows:
        return without_reserved(rows, step.key, step.end) if self._hides_reserved else rows

    def _select(self, step: Select) -> Steps[StoreResult]:
        rows = self._rows(step.key, step.end, step.revision)
        found = yield from self._read(self._visible(rows, step))
        if step.sort_by == "value":  # views have no order
            found = [replace(item, value=bytes(item.value)) for item in found]
        items, more = arranged(step, found)
        return StoreResult(self._revision, items, len(found), more)

    def _rows(self, key: bytes, end: bytes, revision: int = 0) -> Rows:
        state = self._state
        if revision > 0:
            state.require(revision, state.history.oldest)
            self._charge(sum(1 for _ in state.history.since(revision + 1)) // _EVENTS_PER_WORK)
            return state.rows(key, end, revision)
        changed = sum(
            len(new.names) if isinstance(new, Removal) else 1
            for new in self._writes[self._merged :]
        )
        work = (len(self._changes) + changed) // _EVENTS_PER_WORK
        free = min(work, self._allowance)
        self._allowance -= free
        self._state.work += free
        self._charge(work - free)
        for write in self._writes[self._merged :]:
            if isinstance(write, Removal):
                self._changes |= dict.fromkeys(write.names)
            else:
                self._changes[ITEMS + write.key] = write
        self._merged = len(self._writes)
        return overlaid(
            state.rows(key, end), self._changes, ITEMS + key, ITEMS + upper_bound(key, end)
        )

    def _read(self, rows: Rows) -> Steps[list[Item]]:
        items = []
        for _, item in rows:
            self._charge_row(item)
            if item is not None:
                items.append(item)
            if self._state.must_pause(1):
                yield
        return items

    def _charge_row(self, item: Item | None) -> None:
        if item is not None:
            self._charge(1 + (len(item.key) + len(item.value)) // KIB)

    def _charge(self, work: int) -> None:
        self._work += work
        if self._work > WORK_MAX:
            raise RefusedError(Why.TOO_MUCH_WORK)
        self._state.work += work

    def _holds(self, compare: Compare) -> Steps[bool]:
        holds = compare.holds_for(None)
        self._charge(_STEP_WORK)
        for _, item in self._visible(self._state.rows(compare.key, compare.end), compare):
            self._charge_row(item)
            if self._state.must_pause(1):
                yield
            if item is not None:
                holds = compare.holds_for(item)
                if not holds:
                    break
        return holds
