"""Entries: the operations of the key-value store as bytes, all little endian.

    off size field
     0   1   opcode           0 noop 1 open_session 2 put 3 delete 4 cas 5 batch
                              6 close_session 7 membership 8 request
     1   1   flags            CAS: bit 0 = "expect absent"; noop: see `encode_noop`;
                              open_session: its version, 1 if the value is a nonce;
                              request: its `Scope`; else 0
     2   2   key_len          1 to 4,096; 0 where there is no key
     4   4   expect_len       CAS: length of the expected value; noop: see `encode_noop`; else 0
     8   8   session          0 only for noop and open_session, and inside a batch
    16   8   seq              per session, from 1
    24   8   acked_below      replies below this sequence number may be dropped; ≤ seq; 0 in a single write
    32   …   key, expected value, value (the rest of the entry)

A client builds an `Operation`, which checks the sizes. When it sends the operation, it packs the
header with session and sequence number, and copies key and value once into the request. A replica
calls `decode`, which returns None for anything that `encode` cannot have produced.

The value of a batch is its nested entries, each after a u32 length. The detail of an OK outcome is the u64 session
id for an open_session, and the result as msgpack for a request.

A single write is a put or a delete whose client has opened no session (`node.kv.sessions`). Its `session` is a random
number from SINGLE_ID_MIN on, and its `seq` is the client's clock. Only `CLUSTER.json` from version 8 on allows it.

Versions: an open_session of version 0 has no nonce. A noop of version 1 never has flag bit 1 (`as_first_of_term`), and
a request of version 1 always has the flags 0. These entries are still read.

"Batch" has two meanings here. The operation `batch` is one entry with nested operations that apply atomically. A
function that takes `body` and `count` gets a batch of the Raft log: `count` u32 lengths, and then the entries.
"""

import reprlib
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import IntEnum
from itertools import chain
from typing import Final

import msgspec

from node.kv import model
from node.kv.reserved import Scope
from node.limits import (
    BATCH_OPERATIONS_MAX,
    ENTRY_BYTES_MAX,
    HISTORY_BYTES_MAX,
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
)
from node.raft.types import Buffer, Membership, NodeId

_HEADER: Final = struct.Struct("<BBHIQQQ")
ENTRY_HEADER_BYTES: Final = _HEADER.size
assert ENTRY_HEADER_BYTES == 32

_LENGTH: Final = struct.Struct("<I")

SESSION_ID: Final = struct.Struct("<Q")
"""Detail of an OK open_session: the id of the new session."""

SESSION_NONCE: Final = struct.Struct("<QQ")
"""Value of an open_session: the client's random number, and a number that it uses only once."""
LEDGER_NONCE: Final = b"start the ledger"
"""See `encode_ledger_start`. No client's counter gets as high as its second half."""

MULTI_OUTCOME: Final = struct.Struct("<IB")
"""Start of a BATCH_ABORTED detail: position and outcome code of the operation that failed. Its own
detail follows.
"""

SINGLE_ID_MIN: Final = 7 << 60
"""Above the ids of all opened sessions (`node.kv.ids`). Ids end below 2^63, because engines store them with a sign."""

_SINGLE_ID_END: Final = 1 << 63
_U64_MAX: Final = (1 << 64) - 1


class Opcode(IntEnum):
    """What an entry does."""

    NOOP = 0
    OPEN_SESSION = 1
    PUT = 2
    DELETE = 3
    CAS = 4
    BATCH = 5
    CLOSE_SESSION = 6
    MEMBERSHIP = 7
    """Only Raft itself writes it. Clients' requests with this opcode are refused."""
    REQUEST = 8
    """The value is a request of etcd's model (`node.kv.model`)."""


class OutcomeCode(IntEnum):
    """The state machine's answer to one entry (docs/reference/formats.md).

    ABSENT: a delete, or a CAS that expects a value, found no such key. CONFLICT: a CAS found
    another value. The detail is that value, cut at `DETAIL_BYTES_MAX`. Only OK means that something
    changed.
    """

    OK = 0
    ABSENT = 1
    CONFLICT = 2
    SESSION_EXPIRED = 3
    STALE = 4
    BAD_OPERATION = 5
    BATCH_ABORTED = 6


class EncodeError(ValueError):
    """An operation that does not fit into an entry. Nothing was sent."""


class Operation(msgspec.Struct, frozen=True, gc=False):
    """One operation without a session. `put`, `delete`, `cas` and `batch` make it.

    `body` follows the header in the request. It is kept in pieces, so that a value is copied only
    once. `keys` are all keys that the operation uses; they decide its group.
    """

    opcode: int
    flags: int
    key_len: int
    expect_len: int
    body: tuple[bytes, ...]
    keys: tuple[bytes, ...]
    size: int
    """Size of the entry in bytes, with its header."""


def check_bytes(*parts: bytes) -> None:
    """Raise TypeError for a key or value that is not `bytes`. A string needs `.encode()`."""
    for part in parts:
        if not isinstance(part, bytes):
            raise TypeError(
                f"keys and values must be bytes, not {type(part).__name__}: {reprlib.repr(part)}"
            )


def check_operations(operations: Sequence[Operation]) -> None:
    """Raise TypeError for anything that is not an `Operation`."""
    for operation in operations:
        if not isinstance(operation, Operation):
            raise TypeError(
                f"{reprlib.repr(operation)} is not an operation; make one with put, delete, cas or batch of raftdeck"
            )


def put(key: bytes, value: bytes) -> Operation:
    """Set a key. Raises EncodeError if the key or value is too long, TypeError if it is not `bytes`."""
    if type(key) is not bytes or type(value) is not bytes:
        check_bytes(key, value)
    key_len = len(key)
    value_len = len(value)
    if not 0 < key_len <= KEY_BYTES_MAX or value_len > VALUE_BYTES_MAX:
        _refuse_sizes(key, value)
    size = ENTRY_HEADER_BYTES + key_len + value_len
    return Operation(_OP_PUT, 0, key_len, 0, (key, value), (key,), size)


def put_sizes(keys: Sequence[bytes], values: Sequence[bytes]) -> list[int]:
    """Return the entry size of a put for each key and value. Raises EncodeError or TypeError as `put` does."""
    if not {bytes}.issuperset(map(type, chain(keys, values))):
        check_bytes(*keys, *values)
    key_lens = list(map(len, keys))
    value_lens = list(map(len, values))
    if keys and (
        min(key_lens) == 0 or max(key_lens) > KEY_BYTES_MAX or max(value_lens) > VALUE_BYTES_MAX
    ):
        for key, value in zip(keys, values, strict=True):  # raises for the first wrong size
            _refuse_sizes(key, value)
    return [
        ENTRY_HEADER_BYTES + key_len + value_len
        for key_len, value_len in zip(key_lens, value_lens, strict=True)
    ]


def delete(key: bytes) -> Operation:
    """Remove a key. The outcome is ABSENT if there is none."""
    check_bytes(key)
    _refuse_sizes(key, b"")
    size = ENTRY_HEADER_BYTES + len(key)
    return Operation(Opcode.DELETE, 0, len(key), 0, (key,), (key,), size)


def cas(key: bytes, expect: bytes | None, value: bytes) -> Operation:
    """Set a key if its value is `expect`; None means: if there is no such key."""
    expected = b"" if expect is None else expect
    check_bytes(key, expected, value)
    _refuse_sizes(key, value)
    _refuse_sizes(key, expected)
    # The flag 1 means "expect absent", which differs from expecting an empty value.
    flags = 1 if expect is None else 0
    size = ENTRY_HEADER_BYTES + len(key) + len(expected) + len(value)
    if size > ENTRY_BYTES_MAX:
        raise EncodeError(f"the CAS has {size} bytes; the limit for an entry is {ENTRY_BYTES_MAX}")
    return Operation(
        Opcode.CAS, flags, len(key), len(expected), (key, expected, value), (key,), size
    )


def batch(operations: Sequence[Operation]) -> Operation:
    """Apply puts, deletes and CASes in order, all or none. A CAS that fails aborts the batch."""
    check_operations(operations)
    if not 0 < len(operations) <= BATCH_OPERATIONS_MAX:
        raise EncodeError(
            f"a batch must have 1 to {BATCH_OPERATIONS_MAX} operations, not {len(operations)}"
        )
    pieces: list[bytes] = []
    keys: list[bytes] = []
    for operation in operations:
        if operation.opcode == Opcode.BATCH:
            raise EncodeError("a batch cannot contain another batch")
        pieces.append(_LENGTH.pack(operation.size))
        # A nested operation has no session, sequence number or `acked_below` of its own.
        pieces.append(entry_header(operation, 0, 0, 0))
        pieces.extend(operation.body)
        keys.extend(operation.keys)
    body = b"".join(pieces)
    if len(body) > VALUE_BYTES_MAX:
        raise EncodeError(f"the batch has {len(body)} bytes; the limit is {VALUE_BYTES_MAX}")
    size = ENTRY_HEADER_BYTES + len(body)
    # The zeros are the flags, the key's length and the expected value's length, which a batch does not use.
    return Operation(Opcode.BATCH, 0, 0, 0, (body,), tuple(keys), size)


def request(write: model.Write, *, scope: Scope = Scope.NATIVE) -> Operation:
    """Wrap a write request of etcd's model in an operation. `scope` says how it treats raftdeck's reserved keys.

    Raises `model.RefusedError` if the request is invalid or too large, or ValueError for a wrong type.
    """
    packed = model.pack(write)
    if len(packed) > VALUE_BYTES_MAX:
        raise model.RefusedError(model.Why.TOO_LARGE)
    # Decoding checks the request as a replica will. The leaves are its steps, with transactions flattened.
    leaves = model.leaves_of(model.unpack_write(packed))
    deletes_range = any(isinstance(leaf, model.Delete) and leaf.end for leaf in leaves)
    if scope is Scope.NATIVE and not deletes_range:
        # The two scopes differ only for range deletes, and release 0.2 reads only PLAIN.
        scope = Scope.PLAIN
    size = ENTRY_HEADER_BYTES + len(packed)
    # The flags carry the scope. The keys are inside `packed`, so both lengths are 0 and no keys are listed.
    return Operation(Opcode.REQUEST, int(scope), 0, 0, (packed,), (), size)


def entry_header(operation: Operation, session: int, seq: int, acked_below: int) -> bytes:
    """Pack the 32 bytes before `operation.body`."""
    return _HEADER.pack(
        operation.opcode,
        operation.flags,
        operation.key_len,
        operation.expect_len,
        session,
        seq,
        acked_below,
    )


def encode(operation: Operation, session: int, seq: int, acked_below: int) -> bytes:
    """Encode a whole entry. Raises EncodeError unless 1 ≤ acked_below ≤ seq and session > 0."""
    if not (0 < session <= _U64_MAX and 0 < acked_below <= seq <= _U64_MAX):
        raise EncodeError(f"session {session}, seq {seq}, acked_below {acked_below}")
    header = entry_header(operation, session, seq, acked_below)
    return b"".join((header, *operation.body))


def encode_noop(history_bytes: int = 0, least_revision: int = 0) -> bytes:
    """Encode the no-op that a leader appends to begin its term (Raft §5.4.2), or to advance replicated time.

    It carries two settings, so that all replicas change them at the same index: the limit of the history,
    and the revision of an empty map, which is 1 in etcd. If both are 0, nothing changes.
    """
    return _HEADER.pack(Opcode.NOOP, least_revision, 0, history_bytes, 0, 0, 0)


def as_first_of_term(noop: bytes) -> bytes:
    """Return a no-op that also renews all leases, because their holders could not renew them without a leader.

    The renewal depends on this flag and not on the change of term, so that logs of earlier releases
    still lead to the same state.
    """
    opcode, flags = noop[:2]
    return bytes((opcode, flags | _RENEWS_LEASES)) + noop[2:]


def renews_leases(noop: Buffer) -> bool:
    """Tell whether a noop comes from `as_first_of_term`."""
    return bool(noop[1] & _RENEWS_LEASES)


def settings_in(noop: Buffer) -> tuple[int, int]:
    """Return the `history_bytes` and the `least_revision` that `encode_noop` has put into a no-op."""
    _, flags, _, history_bytes, *_ = _HEADER.unpack(noop)
    return history_bytes, flags & ~_RENEWS_LEASES


def encode_membership(membership: Membership) -> bytes:
    """Encode the entry that changes the nodes of a group (Raft §6). It is alone in its batch."""
    return _HEADER.pack(Opcode.MEMBERSHIP, 0, 0, 0, 0, 0, 0) + pack_membership(membership)


def holds_membership(count: int, body: Buffer) -> bool:
    """Tell whether the body of a batch of `count` entries is the entry of a membership."""
    return count == 1 and len(body) > _ENTRY_AT and body[_ENTRY_AT] == _OP_MEMBERSHIP


def is_reserved(count: int, body: Buffer) -> bool:
    """Tell whether a log batch holds an entry that clients must not send.

    These are a membership change, and the entry that restarts the ledger engine (`encode_ledger_start`).
    """
    return holds_membership(count, body) or (
        count == 1
        and len(body) == _LEDGER_START_BYTES
        and body[-len(LEDGER_NONCE) :] == LEDGER_NONCE
        and body[_ENTRY_AT] == _OP_OPEN_SESSION
    )


def membership_in(body: Buffer) -> Membership:
    """Return the membership in the body of its batch. ValueError if it is malformed."""
    return unpack_membership(bytes(body[_ENTRY_AT + ENTRY_HEADER_BYTES :]))


def pack_membership(membership: Membership) -> bytes:
    """Return a membership as bytes: three times a u16 count and u32 node numbers.

    A fourth part follows only if there are permanent learners.
    """
    parts = [membership.voters, membership.outgoing, membership.incoming]
    if membership.permanent_learners:
        parts.append(membership.permanent_learners)
    return b"".join(struct.pack(f"<H{len(part)}I", len(part), *part) for part in parts)


def unpack_membership(packed: bytes) -> Membership:
    """Decode the result of `pack_membership`. ValueError if it is malformed."""
    learners: tuple[NodeId, ...] = ()
    try:
        voters, offset = _unpack_nodes(packed, 0)
        outgoing, offset = _unpack_nodes(packed, offset)
        incoming, offset = _unpack_nodes(packed, offset)
        has_learners = offset < len(packed)
        if has_learners:
            learners, offset = _unpack_nodes(packed, offset)
    except struct.error as error:
        raise ValueError(f"a malformed membership: {error}") from None
    # Refuse trailing bytes, a group without voters, and an empty fourth part, which `pack_membership` never writes.
    if offset != len(packed) or not voters or (has_learners and not learners):
        raise ValueError("a malformed membership")
    return Membership(voters, outgoing, incoming, learners)


def _unpack_nodes(packed: bytes, offset: int) -> tuple[tuple[NodeId, ...], int]:
    """Decode a u16 count and that many u32 node numbers. Return the nodes, and the offset after them."""
    (count,) = struct.unpack_from("<H", packed, offset)
    nodes = struct.unpack_from(f"<{count}I", packed, offset + 2)
    return tuple(NodeId(node) for node in nodes), offset + 2 + 4 * count


def encode_open_session(*, nonce: bytes = b"") -> bytes:
    """Encode the entry that opens a session. `node.kv.ids` derives the session id from `nonce` and the entry's index.

    Without a nonce, the id is just the index, and so it can repeat after the cluster is restored from a backup.
    """
    if nonce and len(nonce) != SESSION_NONCE.size:
        raise EncodeError(f"a nonce must have {SESSION_NONCE.size} bytes, not {len(nonce)}")
    return _HEADER.pack(Opcode.OPEN_SESSION, 1 if nonce else 0, 0, 0, 0, 0, 0) + nonce


def encode_ledger_start() -> bytes:
    """Encode the entry at which all replicas of a group restart their ledgers from the same state.

    The entry is an open_session with a special nonce. So with another engine, or in an earlier release, it only
    opens a session that nobody uses. It restarts the ledgers only if it is alone in its batch, and nodes
    refuse such a batch from a client (`is_reserved`).
    """
    return encode_open_session(nonce=LEDGER_NONCE)


def encode_single(operation: Operation, nonce: int, clock: int) -> bytes | None:
    """Encode a write that needs no session. The random `nonce` and the client's `clock` identify its retries.

    Return None unless the operation is a put or a delete, because only their outcomes are always small.
    """
    if operation.opcode not in (Opcode.PUT, Opcode.DELETE):
        return None
    # Map the nonce into the range of ids that is reserved for such writes, so that it never names a session.
    write_id = SINGLE_ID_MIN + nonce % (_SINGLE_ID_END - SINGLE_ID_MIN)
    header = entry_header(operation, write_id, seq=clock, acked_below=0)
    return b"".join([header, *operation.body])


def encode_close_session(session: int, seq: int) -> bytes:
    """Encode the entry that closes a session. `seq` is the next number of the session."""
    return _HEADER.pack(Opcode.CLOSE_SESSION, 0, 0, 0, session, seq, seq)


def _refuse_sizes(key: bytes, value: bytes) -> None:
    """Raise EncodeError if the key or value has a wrong size."""
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise EncodeError(f"a key must have 1 to {KEY_BYTES_MAX} bytes, not {len(key)}")
    if len(value) > VALUE_BYTES_MAX:
        raise EncodeError(f"the value has {len(value)} bytes; the limit is {VALUE_BYTES_MAX}")


VIEW_BYTES_MIN: Final = 64 << 10
"""A value of this size is not copied if it is at least half of its batch. A view of the batch keeps
the whole batch in memory, so it takes at most twice the size of the value.
"""

Command = tuple[int, int, int, int, bytes, bytes | None, Buffer, "tuple[Command, ...]"]
"""A decoded entry: opcode, session, seq, acked_below, key, expected value (CAS only; None: expect
absent), value, nested commands (batch only). In place of a key, a request has one byte with its `Scope`.

This is a plain tuple and not a class, because every replica makes one for every entry.
"""

_OP_OPEN_SESSION: Final = int(Opcode.OPEN_SESSION)
_OP_PUT: Final = int(Opcode.PUT)
_OP_DELETE: Final = int(Opcode.DELETE)
_OP_CAS: Final = int(Opcode.CAS)
_OP_BATCH: Final = int(Opcode.BATCH)
_OP_CLOSE_SESSION: Final = int(Opcode.CLOSE_SESSION)
_OP_MEMBERSHIP: Final = int(Opcode.MEMBERSHIP)
_OP_REQUEST: Final = int(Opcode.REQUEST)
_SCOPE_MAX: Final = int(max(Scope))
_RENEWS_LEASES: Final = 2
"""A flag of a noop."""
_ENTRY_AT: Final = 4
"""Where the entry begins in the body of a batch with one entry: behind its length."""
_LEDGER_START_BYTES: Final = _ENTRY_AT + ENTRY_HEADER_BYTES + len(LEDGER_NONCE)

pack_header: Final = _HEADER.pack
"""Does the same as `entry_header`, from the fields: opcode, flags, key_len, expect_len, session, seq,
acked_below.
"""

_PREFIX: Final = struct.Struct("<BBHIQ")
_STAMP: Final = struct.Struct(f"<{_PREFIX.size}sQQ")
assert _STAMP.size == ENTRY_HEADER_BYTES

unpack_stamp: Final = _STAMP.unpack_from
"""Returns the first 16 bytes of the entry at an offset, then its seq and acked_below."""

unpack_prefix: Final = _PREFIX.unpack
"""Unpacks those 16 bytes: opcode, flags, key_len, expect_len and session."""

unpack_header: Final = _HEADER.unpack_from
"""Returns opcode, flags, key_len, expect_len, session, seq and acked_below of the entry at an offset."""


def decode(body: Buffer, start: int, end: int) -> Command | None:
    """Decode the entry at body[start:end]. Returns None if it is malformed.

    The caller checks that `0 ≤ start ≤ end ≤ len(body)`. Key and value are copied as bytes. Only a
    large value in a `body` that is a view is not copied (see VIEW_BYTES_MIN).
    """
    key_start = start + ENTRY_HEADER_BYTES
    if key_start > end:
        return None
    opcode, flags, key_len, expect_len, session, seq, acked_below = unpack_header(body, start)
    # With all three 0, the entry belongs to no session: a no-op, an open_session or a membership.
    if not (session or seq or acked_below):
        return _decode_unstamped(body, start, end)
    if not acked_below:  # only a single write may lack it
        return _decode_single(body, start, end)
    if not session or acked_below > seq:
        return None
    if opcode == _OP_PUT:
        value_start = key_start + key_len
        if flags or expect_len or not 0 < key_len <= KEY_BYTES_MAX:
            return None
        if not 0 <= end - value_start <= VALUE_BYTES_MAX:
            return None
        key = bytes(body[key_start:value_start])
        value = body[value_start:end]
        # A view keeps the whole batch in memory, so copy a value that is small or less than half of the batch.
        if len(value) < VIEW_BYTES_MIN or 2 * len(value) < len(body):
            value = bytes(value)
        return (_OP_PUT, session, seq, acked_below, key, None, value, ())
    if opcode == _OP_BATCH:
        if flags or key_len or expect_len:
            return None
        nested = _decode_nested(body, key_start, end)
        if nested is None:
            return None
        return (_OP_BATCH, session, seq, acked_below, b"", None, b"", nested)
    if opcode == _OP_REQUEST:
        if flags > _SCOPE_MAX or key_len or expect_len or end - key_start > VALUE_BYTES_MAX:
            return None
        scope = bytes((flags,))
        return (opcode, session, seq, acked_below, scope, None, bytes(body[key_start:end]), ())
    if opcode == _OP_CLOSE_SESSION:
        if end != key_start or flags or key_len or expect_len:
            return None
        return (_OP_CLOSE_SESSION, session, seq, acked_below, b"", None, b"", ())
    # Only a delete or a CAS can still be valid.
    fields = _decode_fields(body, start, end)
    return None if fields is None else (opcode, session, seq, acked_below, *fields, ())


def _decode_single(body: Buffer, start: int, end: int) -> Command | None:
    """Decode a single write (`encode_single`); None if it is malformed."""
    opcode, _, _, _, write_id, clock, _ = unpack_header(body, start)
    # The id must be in the range for single writes, and the clock must be set. Only a put or a delete is allowed:
    # `_decode_fields` refuses every other opcode except CAS.
    if not SINGLE_ID_MIN <= write_id < _SINGLE_ID_END or not clock or opcode == _OP_CAS:
        return None
    fields = _decode_fields(body, start, end)
    return None if fields is None else (opcode, write_id, clock, 0, *fields, ())


def _decode_unstamped(body: Buffer, start: int, end: int) -> Command | None:
    """Decode an entry without a session: a membership, an open_session or a no-op. None if it is malformed.

    If a no-op has settings or flags, the command's value is the whole entry, for `settings_in`.
    """
    opcode, flags, key_len, expect_len, *_ = unpack_header(body, start)
    if opcode == _OP_MEMBERSHIP:
        return (Opcode.NOOP, 0, 0, 0, b"", None, b"", ())  # Raft has used it already
    value_at = start + ENTRY_HEADER_BYTES
    if opcode == _OP_OPEN_SESSION and flags == 1:  # version 1: the value is a nonce
        if key_len or expect_len or end - value_at != SESSION_NONCE.size:
            return None
        return (opcode, 0, 0, 0, b"", None, bytes(body[value_at:end]), ())
    # Only a no-op or an open_session without a nonce can still be valid. Both consist of just the header.
    if opcode not in (Opcode.NOOP, _OP_OPEN_SESSION) or key_len or end != value_at:
        return None
    if not (flags or expect_len):
        return (opcode, 0, 0, 0, b"", None, b"", ())
    # A no-op reuses the header's fields for its settings (`encode_noop`).
    least_revision = flags & ~_RENEWS_LEASES
    history_bytes = expect_len
    has_settings = least_revision <= 1 and 0 < history_bytes <= HISTORY_BYTES_MAX
    only_renews_leases = flags == _RENEWS_LEASES and not history_bytes
    if opcode == Opcode.NOOP and (has_settings or only_renews_leases):
        return (opcode, 0, 0, 0, b"", None, bytes(body[start:end]), ())
    return None


def frees_space(body: Buffer, count: int) -> bool:
    """Tell whether no entry of a batch's body can make the state larger.

    These are deletes, CASes to a shorter value, batches of both, and what opens and closes sessions.
    """
    return all(command is not None and _frees(command) for command in _commands(body, count))


def renews_lease(body: Buffer, count: int) -> bool:
    """Tell whether any entry of a log batch is a `KeepAlive` request. Malformed entries are skipped."""
    for opcode, *_, value, _nested in filter(None, _commands(body, count)):
        with suppress(ValueError):
            if opcode == _OP_REQUEST and type(model.unpack_write(bytes(value))) is model.KeepAlive:
                return True
    return False


def _commands(body: Buffer, count: int) -> Iterator[Command | None]:
    """Decode the `count` entries of a batch's body, which begins with their lengths."""
    start = count * _LENGTH.size
    for (length,) in _LENGTH.iter_unpack(memoryview(body)[:start]):
        yield decode(body, start, start + length)
        start += length


def _frees(command: Command) -> bool:
    """Tell whether a command cannot make the state larger (`frees_space`)."""
    opcode, _, _, _, _, expected, value, nested = command
    if opcode == _OP_REQUEST:
        try:
            return not model.needs_space(model.unpack_write(bytes(value)))
        except ValueError:
            return False
    if opcode == _OP_CAS:
        return expected is not None and len(value) < len(expected)
    # Only an atomic batch has nested commands. Any other command except a put adds no key.
    return opcode != _OP_PUT and all(map(_frees, nested))


def _decode_fields(body: Buffer, start: int, end: int) -> tuple[bytes, bytes | None, bytes] | None:
    """Decode key, expected value and value of a put, delete or CAS; None if malformed."""
    opcode, flags, key_len, expect_len, _, _, _ = unpack_header(body, start)
    if not 0 < key_len <= KEY_BYTES_MAX:
        return None
    key_start = start + ENTRY_HEADER_BYTES
    expect_start = key_start + key_len
    value_start = expect_start + expect_len
    if not 0 <= end - value_start <= VALUE_BYTES_MAX or expect_len > VALUE_BYTES_MAX:
        return None
    key = bytes(body[key_start:expect_start])
    value = bytes(body[value_start:end])
    if opcode == _OP_CAS and flags == 0:
        return key, bytes(body[expect_start:value_start]), value
    if opcode == _OP_CAS and flags == 1 and expect_len == 0:  # "expect absent"
        return key, None, value
    if flags or expect_len:
        return None
    if opcode == _OP_PUT or (opcode == _OP_DELETE and value_start == end):
        return key, None, value
    return None


def _decode_nested(body: Buffer, start: int, end: int) -> tuple[Command, ...] | None:
    """Decode the operations of a batch. Returns None if one is malformed or must not be in a batch."""
    if not 0 < end - start <= VALUE_BYTES_MAX:
        return None
    nested: list[Command] = []
    while start < end:
        entry_start = start + _LENGTH.size
        if len(nested) == BATCH_OPERATIONS_MAX or entry_start > end:
            return None
        (length,) = _LENGTH.unpack_from(body, start)
        entry_end = entry_start + length
        if entry_end > end or length < ENTRY_HEADER_BYTES:
            return None
        opcode, _, _, _, session, seq, acked_below = unpack_header(body, entry_start)
        fields = _decode_fields(body, entry_start, entry_end)
        # A nested operation must not have session fields of its own.
        if fields is None or session or seq or acked_below:
            return None
        nested.append((opcode, 0, 0, 0, *fields, ()))
        start = entry_end
    return tuple(nested)
