"""The data model of etcd: requests and their results, for clients and nodes (docs/how-to/etcd.md).

Fields mean what they mean in etcd's rpc.proto. So `key` and `end` name the keys with key ≤ k < end. An empty
`end` names only `key`, and `TO_THE_END` has no upper bound.

The tags and the order of the fields are in logs and snapshots: never change them, only add.
"""

import operator
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from functools import cached_property
from itertools import islice
from typing import Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from node.engines.proofs import Proof
from node.kv.outcomes import Outcome
from node.limits import KEY_BYTES_MAX

TO_THE_END: Final = b"\0"
OPERATIONS_MAX: Final = 128
"""Compares, or operations, in one list of a transaction: etcd's `--max-txn-ops`."""
DEPTH_MAX: Final = 64
"""Transactions inside of transactions: more than protobuf decodes."""
WRITES_MAX: Final = 4 * 64 * 64
"""Puts and deletes in all branches of a transaction: the most that etcd allows in two levels."""
TTL_S_MIN: Final = 2
TTL_S_MAX: Final = 9_000_000_000
"""Both as in etcd. A shorter time is raised to the minimum."""
WAIT_MS_MAX: Final = 5_000
"""How long a node parks a read at most, also that of a client that has gone."""
_AFTER_ALL_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)
_ISLICE_MAX: Final = 1 << 62
"""`islice` refuses a limit that does not fit into a machine word."""
_RELATIONS: Final = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}

Field = Literal["key", "value", "create_revision", "mod_revision", "version", "lease"]
_Int64 = Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)]
_Natural = Annotated[int, msgspec.Meta(ge=0)]


class Why(StrEnum):
    """Why a request is refused. All but the last three are etcd's words, because its clients compare them."""

    NO_KEY = "key is not provided"
    KEY_NOT_FOUND = "key not found"
    VALUE_PROVIDED = "value is provided"
    LEASE_PROVIDED = "lease is provided"
    TOO_MANY = "too many operations in txn request"
    DUPLICATE_KEY = "duplicate key given in txn request"
    COMPACTED = "mvcc: required revision has been compacted"
    FUTURE = "mvcc: required revision is a future revision"
    NO_SPACE = "mvcc: database space exceeded"
    CORRUPT = "corrupt cluster"
    LEASE_NOT_FOUND = "requested lease not found"
    LEASE_EXISTS = "lease already exists"
    TTL_TOO_LARGE = "too large lease TTL"
    TOO_LARGE = "request is too large"
    RESULT_TOO_LARGE = "response is too large"
    TOO_MUCH_WORK = "the transaction reads too much; read the range outside of it"
    NO_LEDGER = "the engine of this cluster is not the ledger"


class RefusedError(ValueError):
    """The request has changed nothing. With COMPACTED, `oldest` is the oldest revision that is left."""

    def __init__(self, why: Why, oldest: int = 0) -> None:
        super().__init__(f"{why}; the oldest revision is {oldest}" if oldest else str(why))
        self.why = why
        self.oldest = oldest


class Value(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """Encoded as a msgpack array: its tag, then its fields."""


class KeyValue(msgspec.Struct, frozen=True, gc=False):
    """A key and its value at the time of the read."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int


class Item(Value, KeyValue, frozen=True, tag=1):
    """A `KeyValue` with its lease, as a node stores it. Version 0: the key was deleted at `mod_revision`."""

    lease: int = 0


class KeyEvent(Value, frozen=True):
    """A change of one key."""

    item: Item
    previous: Item | None


# --- requests that go through the log ---------------------------------------------------


class Select(Value, frozen=True, tag=1):
    """etcd's Range. `revision` and `limit` 0: the newest state, and all keys."""

    key: bytes
    end: bytes = b""
    revision: int = 0
    limit: int = 0
    sort_by: Field = "key"
    descending: bool = False
    keys_only: bool = False
    count_only: bool = False
    modified: tuple[int, int] = (0, 0)
    """Lowest and highest `mod_revision`; 0: no bound."""
    created: tuple[int, int] = (0, 0)

    @property
    def is_plain(self) -> bool:
        """Whether the answer is simply the first keys."""
        return self.sort_by == "key" and not any((self.descending, *self.modified, *self.created))


class Put(Value, frozen=True, tag=2):
    """Set a key. `previous` asks for the old item."""

    key: bytes
    value: bytes = b""
    lease: _Int64 = 0
    previous: bool = False
    keep_value: bool = False
    keep_lease: bool = False


class Delete(Value, frozen=True, tag=3):
    """Remove keys, all at one revision. `previous` asks for the old items."""

    key: bytes
    end: bytes = b""
    previous: bool = False


class Compare(Value, frozen=True):
    """A condition for a key, or for all keys up to `end`.

    The numbers of a missing key are 0, and every comparison with its value fails.
    """

    key: bytes
    field: Field
    relation: Literal["=", "!=", "<", ">"]
    operand: int | bytes
    end: bytes = b""

    def holds_for(self, item: Item | None) -> bool:
        """Tell whether one key meets the condition. None stands for a range without keys."""
        relation = _RELATIONS[self.relation]
        operand_type = type(self.operand)
        if item is None:
            # A missing key counts as 0 in a comparison of numbers, and fails every comparison of bytes.
            return operand_type is int and bool(relation(0, self.operand))
        # Convert the field, because a large value may be a memoryview, which supports neither < nor >.
        actual = operand_type(getattr(item, self.field))
        return bool(relation(actual, self.operand))


class Txn(Value, frozen=True, tag=4):
    """Do `then` if all compares hold, else `otherwise`. All changes get one revision."""

    compares: Sequence[Compare] = ()
    then: Sequence[Step] = ()
    otherwise: Sequence[Step] = ()


class Compact(Value, frozen=True, tag=5):
    """Forget the history before a revision."""

    revision: int


class Grant(Value, frozen=True, tag=6):
    """Create a lease. With `lease` 0, the cluster chooses its id."""

    ttl_s: int
    lease: _Int64 = 0


class Revoke(Value, frozen=True, tag=7):
    """End a lease, and delete its keys."""

    lease: _Int64


class KeepAlive(Value, frozen=True, tag=8):
    """Give a lease its whole time again."""

    lease: _Int64


class TimeToLive(Value, frozen=True, tag=9):
    """Ask for the time and the keys of a lease. It goes through the log, which carries the time."""

    lease: _Int64
    keys: bool = False


class Alarm(Value, frozen=True, tag=10):
    """Raise or end an alarm. While one is raised, `Put` and `Grant` are refused."""

    member: _Natural
    kind: Literal["NOSPACE", "CORRUPT"]
    raised: bool = True


class Access(Value, frozen=True, tag=11):
    """Store etcd's users and roles, if `version` follows the stored one. The revision stays.

    Only the etcd gateways read and write `accounts` (`cluster.services.etcd.auth`).
    """

    version: _Natural = 0
    accounts: bytes = b""


Step = Select | Put | Delete | Txn
Write = Step | Compact | Grant | Revoke | KeepAlive | TimeToLive | Alarm | Access

# --- queries: each takes a node a few ms at most, and `cluster.client.paging` puts them together ---


class ReadPage(Value, frozen=True, tag=1):
    """Count the first keys of a range, and return at most `wanted` of them."""

    key: bytes
    end: bytes
    revision: int
    wanted: int
    keys_only: bool = False
    is_first: bool = True
    """A later page may still read a revision that was just compacted."""


class ReadEvents(Value, frozen=True, tag=2):
    """Read the history from `revision` on, without its first `skip` events.

    It also gets events that were just compacted, so a new watch must look at `oldest` itself.
    `reader` is a random number. It tells the node that this client serves this many `watchers`.

    With `wait_ms`, the node answers only when there is an event, or after that time (`node.runtime.long_polls`). It answers
    earlier if the same `reader` waits again, and at once if the map is below the revision `reached`.
    """

    key: bytes
    end: bytes
    revision: int
    skip: _Natural = 0
    reader: int = 0
    watchers: Annotated[int, msgspec.Meta(ge=0, le=1 << 30)] = 0
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=WAIT_MS_MAX)] = 0
    reached: int = 0


class ReadSummary(Value, frozen=True, tag=3):
    """Ask for revisions, alarms, the size and the applied index, and perhaps for the ids of all leases."""

    leases: bool = False
    by_expiry: bool = False
    """List the leases in the order in which they end, and not by id."""


class ReadProof(Value, frozen=True, tag=4):
    """Ask the ledger for a proof (`LedgerEngine.prove`)."""

    key: bytes = b""
    earlier: _Natural = 0


class ReadAccess(Value, frozen=True, tag=5):
    """Ask for the stored `Access`, if its version is above `known`."""

    known: int = 0


class ReadUserPage(ReadPage, frozen=True, tag=6):
    """A `ReadPage` that neither returns nor counts raftdeck's own keys (`node.kv.reserved`)."""


Read = ReadPage | ReadUserPage | ReadEvents | ReadSummary | ReadProof | ReadAccess


class StoreResult(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The answer to any request. Only the fields that belong to the request are set.

    A result of `Store.do` is false if a transaction did not succeed.
    """

    revision: int
    """The revision of the map after the request."""
    items: Sequence[Item] = ()
    """The keys that were read, or the previous items."""
    count: int = 0
    """How many keys the range has, or how many were deleted."""
    more: bool = False
    succeeded: bool = False
    results: Sequence[StoreResult] = ()
    """One for each step of a transaction."""
    lease: int = 0
    ttl_s: int = 0
    left_s: int = 0
    events: Sequence[KeyEvent] = ()
    next_key: bytes = b""
    """Where the next `ReadPage` begins; empty after the last one."""
    next_event: tuple[int, int] = (0, 0)
    """`revision` and `skip` of the next `ReadEvents`."""
    oldest: int = 0
    """The oldest revision that can be read or watched; 0 before the first compaction."""
    leases: Sequence[int] = ()
    alarms: Sequence[Alarm] = ()
    proof: Proof | None = None
    refused: Why | None = None
    access: Access | None = None
    item_bytes: int = 0
    """The size of all keys and values."""
    applied: int = 0
    """The index of the last log entry that the answering node has applied."""

    def accepted(self) -> StoreResult:
        """Return this result. Raises `RefusedError` if it is a refusal."""
        if self.refused is not None:
            raise RefusedError(self.refused, self.oldest)
        return self


pack: Final = msgspec.msgpack.encode


class _Decoders:
    """Each is built at its first use. Together they would take 3 % of a short command."""

    @cached_property
    def writes(self) -> msgspec.msgpack.Decoder[Write]:
        return msgspec.msgpack.Decoder(Write)

    @cached_property
    def reads(self) -> msgspec.msgpack.Decoder[Read]:
        return msgspec.msgpack.Decoder(Read)


_DECODERS: Final = _Decoders()


def unpack_result(packed: bytes | bytearray | memoryview) -> StoreResult:
    """Decode the result of a request. Raises `msgspec.DecodeError`."""
    return msgspec.msgpack.decode(packed, type=StoreResult)


def unpack_write(packed: bytes) -> Write:
    """Decode and check a request. Raises `RefusedError`, or another ValueError if it is malformed."""
    try:
        request = _DECODERS.writes.decode(packed)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"a malformed request: {error}") from None
    if isinstance(request, Step):
        check_step(request)
    if isinstance(request, Txn):
        _written([request])  # raises if the transaction writes a key twice
    return request


def unpack_read(packed: bytes) -> Read:
    """Decode a query. Raises ValueError."""
    try:
        return _DECODERS.reads.decode(packed)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"a malformed query: {error}") from None


def waiting_query(packed: bytes) -> ReadEvents | None:
    """Decode a query if it is a long poll: a `ReadEvents` with `wait_ms`. Return None for any other or malformed query."""
    if packed[1:2] != b"\2":  # the tag of `ReadEvents`, after the length of the array
        return None
    try:
        query = unpack_read(packed)
    except ValueError:
        return None
    return query if isinstance(query, ReadEvents) and query.wait_ms else None


def result_of(outcome: Outcome) -> StoreResult:
    """Return the result of a write. Without a detail, it has only a revision. Raises `RefusedError`."""
    if not outcome.detail:
        return StoreResult(outcome.revision)
    return unpack_result(outcome.detail).accepted()


def upper_bound(key: bytes, end: bytes) -> bytes:
    """Return the exclusive upper bound of the range that etcd's `key` and `end` name."""
    if end == TO_THE_END:
        return _AFTER_ALL_KEYS
    return end or key + b"\0"  # without an `end`, the range has only `key`


def arranged(request: Select, items: Iterable[Item]) -> tuple[list[Item], bool]:
    """Filter, sort and limit the items of a range. Also tell whether the limit has left some out."""
    if request.count_only:
        return [], False
    if not request.is_plain:
        wanted = (
            item
            for item in items
            if _is_within(item.mod_revision, *request.modified)
            and _is_within(item.create_revision, *request.created)
        )
        items = sorted(wanted, key=operator.attrgetter(request.sort_by), reverse=request.descending)
    rest = iter(items)
    first = islice(rest, min(request.limit, _ISLICE_MAX)) if request.limit > 0 else rest
    found = list(map(without_value, first) if request.keys_only else first)
    # `found` has consumed the start of `rest`. If an item remains, the limit has left it out.
    return found, next(rest, None) is not None


def without_value(item: Item) -> Item:
    """Return an item as `keys_only` shows it."""
    return replace(item, value=b"")


def leaves_of(request: Write) -> Iterator[Write]:
    """Yield the steps in all branches of a transaction and of those inside it, or else the request itself."""
    if isinstance(request, Txn):
        for step in (*request.then, *request.otherwise):
            yield from leaves_of(step)
    else:
        yield request


def needs_space(request: Write) -> bool:
    """Tell whether a request may add a key or a lease."""
    return any(isinstance(leaf, Put | Grant) for leaf in leaves_of(request))


def check_step(step: Step | Compare, depth: int = 0) -> None:
    """Make the checks of a step that do not depend on the state. Raises `RefusedError` or ValueError."""
    if isinstance(step, Txn):
        for part in (step.compares, step.then, step.otherwise):
            if len(part) > OPERATIONS_MAX or depth == DEPTH_MAX:
                raise RefusedError(Why.TOO_MANY)
            for inner in part:
                check_step(inner, depth + 1)
    elif not step.key:
        raise RefusedError(Why.NO_KEY)
    elif isinstance(step, Put):
        if len(step.key) > KEY_BYTES_MAX:
            raise RefusedError(Why.TOO_LARGE)
        if step.keep_value and step.value:
            raise RefusedError(Why.VALUE_PROVIDED)
        if step.keep_lease and step.lease:
            raise RefusedError(Why.LEASE_PROVIDED)
    # The bound of a range may be one byte longer than a key: `key + b"\0"` is the bound just after `key`.
    elif max(len(step.key), len(step.end)) > KEY_BYTES_MAX + 1:
        raise RefusedError(Why.TOO_LARGE)
    elif isinstance(step, Compare):
        needed = bytes if step.field in ("key", "value") else int
        if not isinstance(step.operand, needed):
            raise ValueError(f"a {step.field} can only be compared with {needed.__name__}")


def count_writes(txn: Txn) -> int:
    """Return how many keys a checked transaction may put, plus how many deletes it has."""
    puts, deletes = _written([txn])
    return len(puts) + len(deletes)


def _written(steps: Sequence[Step]) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """Return the keys that `steps` may put, and the ranges that they may delete, including nested transactions.

    Raises `RefusedError` if there are too many writes, or if one step puts a key that another puts or deletes. Programs
    rely on two gaps in etcd's check, so they exist here too: a delete `TO_THE_END` conflicts with nothing, and a nested
    transaction may delete what an earlier nested transaction has put.
    """
    puts = [step.key for step in steps if isinstance(step, Put)]
    # Each delete becomes a range (start, end). Without an `end`, the range has only the key itself.
    direct_deletes = [
        (step.key, step.end or step.key + b"\0") for step in steps if isinstance(step, Delete)
    ]
    deletes = list(direct_deletes)
    # Backwards, so that a nested delete is not checked against the puts of earlier nested transactions.
    for step in reversed(steps):
        if isinstance(step, Txn):
            then_puts, then_deletes = _written(step.then)
            else_puts, else_deletes = _written(step.otherwise)
            _check_apart(puts, then_deletes + else_deletes)
            puts += then_puts | else_puts  # only one branch runs, so both may put the same key
            deletes += then_deletes + else_deletes
            if len(puts) + len(deletes) > WRITES_MAX:
                raise RefusedError(Why.TOO_MANY)
    _check_apart(puts, direct_deletes)
    distinct_puts = set(puts)
    if len(distinct_puts) < len(puts):
        raise RefusedError(Why.DUPLICATE_KEY)
    return distinct_puts, deletes


def _check_apart(keys: list[bytes], ranges: list[tuple[bytes, bytes]]) -> None:
    """Raise `RefusedError` if any of `keys` lies in one of the half-open `ranges`. This may sort `keys` in place."""
    if keys and ranges:
        keys.sort()
        # The two positions differ exactly if some key has start ≤ key < end.
        if any(bisect_left(keys, start) < bisect_left(keys, end) for start, end in ranges):
            raise RefusedError(Why.DUPLICATE_KEY)


def _is_within(number: int, low: int, high: int) -> bool:
    """Tell whether low ≤ number ≤ high. A `high` of 0 means no upper bound."""
    return low <= number <= (high or number)
