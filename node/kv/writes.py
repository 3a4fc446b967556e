"""Applies the requests of etcd's model. A request that is refused changes nothing.

A function that returns `Steps` is a generator, which yields wherever long work may pause. *Work* is a count of the keys
and KiB that a request reads, and a request that needs too much is refused. A *row* is the engine's name for a key with
its item, which is None if the key is deleted or hidden. *Reserved* keys are raftdeck's own.
"""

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
_LEASE_ID_STEP: Final = 1 << 42
_MISSING: Final = Item(b"", b"", 0, 0, 0)


def apply_write(
    state: State, request: Write, new_lease: int, bytes_max: int, scope: Scope = Scope.PLAIN
) -> Steps[bytes]:
    """Apply a request, and return its encoded `StoreResult`. A refusal is returned in that result, and not raised.

    A request whose keys and values would make the result exceed `bytes_max` is refused. `new_lease` is the id for a
    `Grant` that names none. `scope` says how the request treats reserved keys.
    """
    transaction = _Transaction(state, _allowance(request), scope)
    try:
        # While an alarm is raised, refuse whatever may add a key or a lease, except for raftdeck's own requests.
        if state.alarms and scope is not Scope.INTERNAL and needs_space(request):
            raise RefusedError(Why.NO_SPACE if state.alarms[0].kind == "NOSPACE" else Why.CORRUPT)
        if isinstance(request, Step):
            result = yield from transaction.run(request)
        elif isinstance(request, TimeToLive):
            result = yield from _time_to_live(state, request, bytes_max)
        elif isinstance(request, Revoke):
            yield from state.revoke(state.lease(request.lease).id)
            return pack(StoreResult(state.revision))
        else:
            return pack(_administer(state, request, new_lease))
        packed = pack(result)
        if len(packed) > bytes_max:
            raise RefusedError(Why.RESULT_TOO_LARGE)
    except RefusedError as error:
        return pack(StoreResult(state.revision, refused=error.why, oldest=error.oldest))
    # Only now, when nothing can refuse the request any more, do its puts and deletes change the state.
    yield from transaction.commit()
    return packed


def _allowance(request: Write) -> int:
    """Return the work that a request may do beyond WORK_MAX: 0, except for a nested transaction with many writes.

    Such a transaction needs more, because each step that reads must look through the writes of all earlier steps.
    """
    if not isinstance(request, Txn):
        return 0
    is_nested = Txn in map(type, (*request.then, *request.otherwise))
    return _WIDE_WORK if is_nested and count_writes(request) > _WIDE_WRITES else 0


def _administer(
    state: State, request: Compact | Grant | KeepAlive | Alarm | Access, new_lease: int
) -> StoreResult:
    """Apply a request that changes no key: a lease's grant or renewal, a compaction, the accounts, or an alarm.

    Raises `RefusedError`.
    """
    match request:
        case Grant():
            return _grant(state, request, new_lease)
        case KeepAlive(lease):
            state.renew(lease, state.lease(lease).ttl_s)
            return _describe(state, lease, [])
        case Compact(revision):
            return _compact(state, revision)
        case Access(version):
            # Store the users and roles only if nobody else has changed them since the client read them.
            if version != state.access.version + 1:
                return StoreResult(state.revision, succeeded=False)
            state.access = request
            state.pending[ACCESS] = request
            return StoreResult(state.revision, succeeded=True)
        case Alarm():
            return _set_alarm(state, request)


def _compact(state: State, revision: int) -> StoreResult:
    """Make `revision` the oldest one that can be read. `History.trim` removes the earlier events later."""
    history = state.history
    if revision > state.revision:
        raise RefusedError(Why.FUTURE)
    # Compacting at the same revision twice is refused too. 0 is exempt: it is `oldest` before any compaction.
    is_repeated = revision > 0 and revision == history.oldest
    if revision < history.oldest or is_repeated:
        raise RefusedError(Why.COMPACTED, history.oldest)
    history.oldest = revision
    history.compacted_ms = state.time_ms
    return StoreResult(state.revision)


def _set_alarm(state: State, request: Alarm) -> StoreResult:
    """Raise or clear an alarm. The result lists the alarm, unless the request clears one that was not raised."""
    # Stored alarms have `raised` set, so compare in that form.
    alarm = replace(request, raised=True)
    was_raised = alarm in state.alarms
    others = [other for other in state.alarms if other != alarm]
    # Raising an alarm moves it to the end of the list, and only the newest ALARMS_MAX are kept.
    state.alarms = [*others, alarm][-ALARMS_MAX:] if request.raised else others
    return StoreResult(state.revision, alarms=[alarm] if request.raised or was_raised else ())


def _grant(state: State, request: Grant, new_lease: int) -> StoreResult:
    """Create a lease, with the id `new_lease` unless the client has chosen one. Raises `RefusedError`."""
    if request.ttl_s > TTL_S_MAX:
        raise RefusedError(Why.TTL_TOO_LARGE)
    if request.lease in state.leases:
        raise RefusedError(Why.LEASE_EXISTS)
    if len(state.leases) >= LEASES_MAX:
        raise RefusedError(Why.NO_SPACE)
    # `new_lease` never repeats, so a late renewal of an ended lease cannot renew this one.
    number = request.lease or new_lease
    while number in state.leases:  # a client has chosen the same id for another lease
        number += _LEASE_ID_STEP
    state.renew(number, max(request.ttl_s, TTL_S_MIN))
    return _describe(state, number, [])


def _time_to_live(state: State, request: TimeToLive, bytes_max: int) -> Steps[StoreResult]:
    """Report the remaining time of a lease, and its keys if the request asks for them. Raises `RefusedError`."""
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
    """Return the result that describes a lease: its id, its whole and remaining time, and `items`."""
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
        """Whether reads, compares and deletes act as if the reserved keys did not exist."""
        self._spares_reserved = scope in (Scope.NATIVE, Scope.ETCD)
        """Whether a range delete leaves the reserved keys alone."""
        self._work = 0
        """The work counted so far. Above WORK_MAX, the transaction is refused."""
        self._allowance = allowance
        """Extra work that may still be spent on looking through earlier writes, without counting towards WORK_MAX."""
        self._writes: list[Item | Removal] = []
        """The queued puts and deletes, in order. No key is put twice (`model.unpack_write`)."""
        self._deleted_from = b""
        """The lowest start key of the deletes so far that have no upper bound; empty if there are none (see `_put`)."""
        self._changes: dict[bytes, Item | None] = {}
        """The queued writes by the engine's name for their key, so that later reads see them. None marks a delete."""
        self._merged = 0
        """How many of `_writes` are in `_changes`. The others are added only when a step reads."""

    def run(self, step: Step) -> Steps[StoreResult]:
        """Run one step, which may be a nested transaction, and return its result. Raises `RefusedError`.

        Puts and deletes are only queued for `commit`.
        """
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
                succeeded = True
                for compare in compares:
                    succeeded = yield from self._holds(compare)
                    if not succeeded:
                        break
                branch = then if succeeded else otherwise
                results = []
                for inner in branch:
                    result = yield from self.run(inner)
                    results.append(result)
                return StoreResult(self._revision, succeeded=succeeded, results=results)

    def commit(self) -> Steps[None]:
        """Apply the queued puts and deletes to the state, in order and all at one revision."""
        revision = self._revision
        for write in self._writes:
            if isinstance(write, Removal):
                yield from self._state.remove_all(write, revision)
            else:
                self._state.put(write.key, write.value, revision, write.lease)
        assert self._state.revision == revision, "the result names the revision of the changes"

    @property
    def _revision(self) -> int:
        """The revision of the map after the steps so far. All writes share one new revision."""
        return self._state.revision + (1 if self._writes else 0)

    def _put(self, step: Put) -> StoreResult:
        """Check a put, and queue its new item for `commit`. Raises `RefusedError`."""
        revision = self._state.revision + 1
        old = self._state.get(step.key)
        # Has an earlier step deleted this key? Only a delete without an upper bound can have, because a transaction
        # that puts a key within any other of its deletes was refused before it ran.
        is_covered = self._deleted_from and step.key >= self._deleted_from
        if is_covered and not (self._spares_reserved and is_reserved(step.key)):
            old = None  # an earlier step of this transaction has deleted it
        if old is None and (step.keep_value or step.keep_lease):
            raise RefusedError(Why.KEY_NOT_FOUND)
        if step.lease:
            self._state.lease(step.lease)  # raises if there is no such lease
        # A new key starts from an item whose numbers are all 0.
        base = old or _MISSING
        # The old value counts as work only if the step returns or copies it.
        if step.previous or step.keep_value:
            self._charge(len(base.value) // KIB)
        item = Item(
            key=step.key,
            value=base.value if step.keep_value else step.value,
            create_revision=base.create_revision or revision,
            mod_revision=revision,
            version=base.version + 1,
            lease=base.lease if step.keep_lease else step.lease,
        )
        self._writes.append(item)
        return StoreResult(revision, [old] if old and step.previous else ())

    def _delete(self, step: Delete) -> Steps[StoreResult]:
        """Find the keys of a delete, and queue their removal for `commit`.

        There may be any number of keys, so their values are kept only if the step asks for `previous`.
        """
        items = (yield from self._read(self._deletable(step))) if step.previous else ()
        removal = yield from self._state.find_removal(self._deletable(step))
        if removal.names:
            self._writes.append(removal)
        # Remember the lowest key of all deletes without an upper bound, so that `_put` treats the keys as deleted.
        if step.end == TO_THE_END:
            self._deleted_from = min(step.key, self._deleted_from or step.key)
        return StoreResult(self._revision, items, len(removal.names))

    def _deletable(self, step: Delete) -> Rows:
        """Return the rows of a delete's range, without the reserved keys that the request's scope protects."""
        rows = self._rows(step.key, step.end)
        # With the scope NATIVE, only a range delete spares reserved keys. With ETCD, every delete does.
        if step.end and self._spares_reserved:
            return without_reserved(rows, step.key, step.end)
        return self._visible(rows, step)

    def _visible(self, rows: Rows, step: Select | Delete | Compare) -> Rows:
        """Hide the reserved keys among a step's rows, if the request's scope must not see them."""
        return without_reserved(rows, step.key, step.end) if self._hides_reserved else rows

    def _select(self, step: Select) -> Steps[StoreResult]:
        """Read a range, and filter, sort and limit its items as the step asks."""
        rows = self._rows(step.key, step.end, step.revision)
        found = yield from self._read(self._visible(rows, step))
        # A large value may be a memoryview, which cannot be sorted.
        if step.sort_by == "value":
            found = [replace(item, value=bytes(item.value)) for item in found]
        items, more = arranged(step, found)
        return StoreResult(self._revision, items, len(found), more)

    def _rows(self, key: bytes, end: bytes, revision: int = 0) -> Rows:
        """Return the rows of a range, and count the work of preparing them.

        With a `revision`, they are as they were then. With 0, they include the writes of this transaction's earlier
        steps.
        """
        state = self._state
        if revision > 0:
            state.require(revision, state.history.oldest)
            events_to_undo = sum(1 for _ in state.history.since(revision + 1))
            self._charge(events_to_undo // _EVENTS_PER_WORK)
            return state.rows(key, end, revision)
        self._charge_for_changes()
        self._merge_writes()
        rows = state.rows(key, end)
        return overlaid(rows, self._changes, ITEMS + key, ITEMS + upper_bound(key, end))

    def _charge_for_changes(self) -> None:
        """Count the work that a read needs to look through the writes of all earlier steps.

        Work that the extra allowance covers counts towards the next pause, but not towards WORK_MAX.
        """
        unmerged = sum(
            len(write.names) if isinstance(write, Removal) else 1
            for write in self._writes[self._merged :]
        )
        work = (len(self._changes) + unmerged) // _EVENTS_PER_WORK
        free = min(work, self._allowance)
        self._allowance -= free
        self._state.work += free
        self._charge(work - free)

    def _merge_writes(self) -> None:
        """Add the newly queued writes to `_changes`, where later reads see them. None marks a delete."""
        for write in self._writes[self._merged :]:
            if isinstance(write, Removal):
                self._changes |= dict.fromkeys(write.names)
            else:
                self._changes[ITEMS + write.key] = write
        self._merged = len(self._writes)

    def _read(self, rows: Rows) -> Steps[list[Item]]:
        """Collect the items in `rows`, and count each one as work."""
        items = []
        for _, item in rows:
            self._charge_row(item)
            if item is not None:
                items.append(item)
            if self._state.must_pause(1):
                yield
        return items

    def _charge_row(self, item: Item | None) -> None:
        """Count the work of reading an item: 1, and 1 more per KiB."""
        if item is not None:
            self._charge(1 + (len(item.key) + len(item.value)) // KIB)

    def _charge(self, work: int) -> None:
        """Count work towards the next pause, and refuse the transaction once it exceeds WORK_MAX."""
        self._work += work
        if self._work > WORK_MAX:
            raise RefusedError(Why.TOO_MUCH_WORK)
        self._state.work += work

    def _holds(self, compare: Compare) -> Steps[bool]:
        """Tell whether every key in a compare's range meets the condition, in the state before the transaction."""
        holds = compare.holds_for(None)  # the answer if the range has no keys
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
