"""Configuration, queries, results and errors of the client.

A client error is *definite* (the operation was not applied and never will be) or *indefinite* (it
may have been applied, or may still be). Careful callers and `raftdeck check` need to know the
difference. A read changes nothing, so a failed read is always definite.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Final, NewType, SupportsFloat

import msgspec

from cluster.common.arguments import check_integer, check_number, check_type
from node.kv.commands import check_bytes
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from node.limits import (
    ENTRIES_PER_REQUEST_MAX,
    KEY_BYTES_MAX,
    QUERIES_PER_REQUEST_MAX,
    READ_AGE_MS_MAX,
    REPLIES_PER_SESSION_MAX,
    REQUEST_BYTES_MAX,
)
from node.raft.types import Buffer, NodeId
from node.wire.client import Consistency, Status
from wal.arguments import wrong_type
from wal.common.quantities import MS, read_quantity

Ticket = NewType("Ticket", int)
"""Number of a submitted operation."""


class UsualWindow(int):
    """A `requests_in_flight` that slow answers may widen (`cluster.client.pace`). A plain number is a hard limit."""


REQUESTS_IN_FLIGHT: Final = UsualWindow(4)
PIPELINED_MIN: Final = 128
"""So many operations take the client as long as a request takes the nodes. With more, both work at once."""


class ClientError(Exception):
    """An operation failed. Always a DefiniteError or an IndefiniteError."""

    status: Status | None = None
    """The code with which a node refused the last attempt; None if the failure has another cause."""
    timed_out = False
    """Whether the deadline has passed without a result. Unlike `NoQuorumError`, this says nothing of the cause."""

    def __init__(self, *args: object, status: Status | None = None) -> None:
        super().__init__(*args)
        self.status = status


class DefiniteError(ClientError):
    """The operation was not applied, and never will be."""


class IndefiniteError(ClientError):
    """The operation may have been applied, or may still be."""


class ArgumentError(DefiniteError, TypeError, ValueError):
    """A part of a request has a wrong type. The error is definite, as if a node had refused the request."""

    def __init__(self, *args: object) -> None:
        super().__init__(*args, status=Status.BAD_REQUEST)


class WaitInCallbackError(IndefiniteError, RuntimeError):
    """A callback waits on the client's thread, which is needed to complete operations.

    The operation that it waits for continues.
    """


class NoQuorumError(ClientError):
    """No leader answered between the start of the operation and its deadline.

    It is always one of the two subclasses, which tell whether the operation may have been applied.
    """

    timed_out = True


class NoQuorumDefiniteError(NoQuorumError, DefiniteError):
    """No leader answered in time, and the operation was not applied."""


class NoQuorumIndefiniteError(NoQuorumError, IndefiniteError):
    """No leader answered in time, and the operation may have been applied."""


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """Settings of a client. The windows are per group."""

    requests_in_flight: int = REQUESTS_IN_FLIGHT
    """Number of write requests in flight, and also of read requests.

    While one is being written to disk, others can travel, wait at the leader, or be answered.
    The default grows to 32 while answers are slow. A number that you give is a hard limit.
    """
    request_bytes: int = 1 << 20
    """Maximum size of a request. A single larger operation is sent alone."""
    request_operations: int = 4_096
    request_queries: int = 256
    request_timeout_ns: int = 250 * MS
    """Minimum wait for an answer before a request is sent to another node: a little more than an
    election.

    The wait grows to 4 × the usual answer time, and doubles with every timeout of the same request.
    So a slow disk or a busy machine is not flooded with copies.
    """
    request_timeout_ns_max: int = 4_000 * MS
    backoff_ns_min: int = 2 * MS
    backoff_ns_max: int = 50 * MS
    """Maximum wait between two attempts. A new leader is found after this time at the latest."""
    pending_operations_max: int = 1 << 16
    pending_bytes_max: int = 256 << 20
    attempts_per_backoff: int = field(default=4, kw_only=True)
    """In the search for a leader, the wait doubles after this many attempts.

    Each attempt asks one node, and some ask the dead one. With 1, a leader that is elected after 7 ms may be
    found only after 30 or 62 ms.
    """

    def __post_init__(self) -> None:
        """Round the settings up to integers. Raise ValueError if one exceeds the nodes' limits or its own maximum."""
        for setting in fields(ClientConfig):
            value = getattr(self, setting.name)
            check_number(setting.name, value)
            # Round up to an integer: a float such as 1e9 would raise an error on the client's thread.
            if math.isfinite(value) and type(value) is not UsualWindow:
                object.__setattr__(self, setting.name, math.ceil(value))
        limits = {
            "request_operations": ENTRIES_PER_REQUEST_MAX,
            # The nodes keep a limited number of replies for a session. A window of full requests must fit into that.
            "requests_in_flight": REPLIES_PER_SESSION_MAX / (self.request_operations or 1),
            "request_bytes": REQUEST_BYTES_MAX,
            "request_queries": QUERIES_PER_REQUEST_MAX,
            "request_timeout_ns": self.request_timeout_ns_max,
            "attempts_per_backoff": math.inf,
            "backoff_ns_min": self.backoff_ns_max,
        }
        for name, most in limits.items():
            value = getattr(self, name)
            if not 0 < value <= most:
                raise ValueError(f"{name} must be above 0 and at most {most:.12g}, not {value}")


class ReadMode(msgspec.Struct, frozen=True, cache_hash=True):
    """What a read promises, and which nodes may answer it: docs/explanation/reads.md.

    Use `LINEARIZABLE`, `LEASE`, `FOLLOWER`, `LOCAL` or `stale(seconds)`.
    """

    consistency: Consistency
    max_age_ms: int = 0

    def __post_init__(self) -> None:
        """Refuse wrong types, as `Get` does."""
        check_type("consistency", self.consistency, Consistency, "a Consistency")
        check_integer("max_age_ms", self.max_age_ms)

    @property
    def needs_leader(self) -> bool:
        """Whether only the leader may answer."""
        return self.consistency.needs_leader


LINEARIZABLE: Final = ReadMode(Consistency.LINEARIZABLE)
"""The leader answers, after a quorum has confirmed that it still leads. The default."""
LEASE: Final = ReadMode(Consistency.LEASE)
"""The leader answers at once, as long as no other node can have been elected: this trusts the clocks."""
FOLLOWER: Final = ReadMode(Consistency.FOLLOWER)
"""A follower answers, after it has asked the leader how far it must be. Linearizable too."""
LOCAL: Final = ReadMode(Consistency.LOCAL)
"""A node answers from what it has applied, however old that is."""


def stale(seconds: float) -> ReadMode:
    """Return the mode in which a follower answers with a state that is at most `seconds` old."""
    check_number("seconds", seconds)
    if not 0 <= seconds <= READ_AGE_MS_MAX / 1000:  # this also refuses nan
        raise ValueError(f"the age is {seconds} s; the maximum is {READ_AGE_MS_MAX // 1000} s")
    return ReadMode(Consistency.FOLLOWER, int(seconds * 1000))


def check_part(name: str, value: object, kind: Any, wanted: str) -> None:
    """Raise `ArgumentError` unless a part of a request is an instance of `kind`, which `wanted` says in words."""
    if not isinstance(value, kind):
        raise ArgumentError(str(wrong_type(name, wanted, value)))


def check_reader(node: int | None, mode: ReadMode | None) -> None:
    """Raise `ArgumentError` for a wrong `node` or `mode` of a read."""
    if node is not None:
        check_part("node", node, (int, SupportsFloat), "a number")
    if mode:
        check_part("mode", mode, ReadMode, "LINEARIZABLE, LEASE, FOLLOWER, LOCAL or stale(seconds)")


def _seconds(text: str) -> float:
    """Read a number of seconds, with or without a unit. Raises ValueError."""
    try:
        return float(text)
    except ValueError:
        return float(read_quantity(text, "s"))


def read_mode(text: str) -> ReadMode:
    """Return the mode with this name: linearizable, lease, follower, local, or stale:SECONDS."""
    name, has_age, age = text.partition(":")
    if has_age and name.lower() == "stale":
        try:
            seconds = _seconds(age)
        except ValueError:
            raise ValueError(
                f"{text!r}: expected a number of seconds, as in stale:0.5 or stale:500ms"
            ) from None
        return stale(seconds)
    modes = {"linearizable": LINEARIZABLE, "lease": LEASE, "follower": FOLLOWER, "local": LOCAL}
    if text.lower() not in modes:
        raise ValueError(f"{text!r} is not one of: {', '.join(modes)}, stale:SECONDS")
    return modes[text.lower()]


class Get(msgspec.Struct, frozen=True):
    """Read one key."""

    key: bytes

    def __post_init__(self) -> None:
        """Refuse a wrong type here, because an error in the encoder would end the client's thread."""
        check_bytes(self.key)


@dataclass(frozen=True, slots=True)
class Range:
    """Read the keys with start ≤ key < end, in order. An empty end has no bound; limit 0 is the server's."""

    start: bytes = b""
    end: bytes = b""
    limit: int = 0

    def __post_init__(self) -> None:
        """Refuse wrong types, as `Get` does."""
        check_bytes(self.start, self.end)
        if not isinstance(self.limit, int):
            raise TypeError(f"limit: expected an integer, got {type(self.limit).__name__}")


class ModelQuery(msgspec.Struct, frozen=True):
    """An encoded `Read`, as `Store` submits it. Its result is encoded too."""

    packed: bytes


Query = Get | Range | ModelQuery


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all keys with a prefix; empty if there is none."""
    check_type("prefix", prefix, bytes | bytearray, "bytes")
    # Increment the last byte that can be incremented, and drop the 0xff bytes after it.
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b""


def key_after(key: bytes) -> bytes:
    """Return the first key after `key`; empty if there is none."""
    # A key of the maximum length cannot be extended, so the next key is the first one without it as a prefix.
    return key + b"\0" if len(key) < KEY_BYTES_MAX else prefix_end(key)


class GetResult(msgspec.Struct, frozen=True):
    """The item, or None, and the revision of its group at the time of the read."""

    revision: int
    item: KeyValue | None


class RangeResult(msgspec.Struct, frozen=True):
    """Items in key order. If `more` is true, there are further items after the last key.

    `revisions` has one revision per group. The part of each group is linearizable by itself, but
    the groups are not read at the same instant.
    """

    revisions: tuple[int, ...]
    items: tuple[KeyValue, ...]
    more: bool


Result = Outcome | GetResult | RangeResult | bytes | Sequence[Outcome | GetResult]
"""A write returns an Outcome (OK, ABSENT, CONFLICT or BATCH_ABORTED), and a read a GetResult or a
RangeResult. A bulk returns one for each operation (`cluster.client.bulk.BulkResult`).
"""


class Completion(msgspec.Struct, frozen=True):
    """The end of an operation: a result or an error."""

    ticket: Ticket
    result: Result | None
    error: ClientError | None = None


class Outgoing(msgspec.Struct, frozen=True):
    """A request frame for one node. If it cannot be sent, call `ClientCore.not_sent`."""

    node: NodeId
    request_id: int
    parts: Sequence[Buffer]
