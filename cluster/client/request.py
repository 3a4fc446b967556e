"""Requests of one pipeline and their retries, without I/O.

A request keeps its operations and bytes until it is done. A retry sends the same bytes with a new
request id. A request is *in doubt* while an attempt has no answer, or after an attempt was answered
with LEAD_LOST. Then its operations may have been applied.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, cast

import msgspec

from cluster.client.bulk import QUERY_BYTES, BulkPart, GetResults
from cluster.client.gather import Gather
from cluster.client.types import (
    Get,
    GetResult,
    ModelQuery,
    Query,
    Range,
    RangeResult,
    ReadMode,
    Ticket,
)
from node.kv.commands import Operation, encode_close_session, encode_open_session, unpack_stamp
from node.kv.model import KeyValue
from node.limits import RANGE_ITEMS_MAX
from node.raft.types import Buffer, GroupId, NodeId
from node.wire.client import (
    ReadRequest,
    WriteRequest,
    encode_read_request,
    encode_write_request,
)


class Pending:
    """A submitted operation until it is completed. `gather` is set for a part of a range over all groups."""

    __slots__ = ("deadline", "gather", "is_read", "size", "subject", "submitted", "ticket")

    count: ClassVar[int] = 1

    def __init__(
        self, ticket: Ticket, subject: Operation | Query, submitted: int, deadline: int
    ) -> None:
        self.ticket = ticket
        self.subject = subject
        self.submitted = submitted
        self.deadline = deadline
        self.gather: Gather | None = None
        if isinstance(subject, Operation):
            self.is_read, self.size = False, subject.size
        else:
            self.is_read, self.size = True, QUERY_BYTES


Waiting = Pending | BulkPart
"""An item in a queue or a request: one operation, or several of one bulk."""


class Attempt(msgspec.Struct, gc=False):
    """One attempt to send a request: the node, and since when its answer has been the next one due."""

    node: NodeId
    since: int


class Flight(ABC):
    """A request in flight or waiting for a retry. Subclasses are the kinds of requests."""

    __slots__ = (
        "attempts",
        "current",
        "lost",
        "number",
        "operations",
        "sent_at",
        "silences",
        "spans",
        "timeout_at",
    )

    is_read: ClassVar[bool] = False

    def __init__(self, operations: Sequence[Waiting]) -> None:
        self.operations: list[Waiting | None] = list(operations)
        """In the order of the request. None: the operation passed its deadline and is completed."""
        self.spans = [waiting.count for waiting in operations]
        """Number of entries or queries of each item in `operations`, even if the item is None by now."""
        self.attempts: dict[int, Attempt] = {}
        """Unanswered attempts by request id."""
        self.current = 0
        """The attempt whose answer is awaited; 0: none, the request waits to be sent."""
        self.number = 0
        """Orders the requests of a pipeline by their age."""
        self.sent_at = self.timeout_at = 0
        self.silences = 0
        self.lost = False
        """Whether an attempt was answered with LEAD_LOST."""

    @property
    def in_doubt(self) -> bool:
        """Whether an attempt may have been applied."""
        return self.lost or bool(self.attempts)

    def live(self) -> Iterator[Waiting]:
        """Yield the operations that are not completed."""
        return (pending for pending in self.operations if pending is not None)

    @abstractmethod
    def compact(self) -> None:
        """Remove completed operations from the request, because they must not be sent again."""

    @abstractmethod
    def parts(self, request_id: int, cluster_id: bytes, group: GroupId) -> list[Buffer]:
        """Encode the request with a new id."""


class WriteFlight(Flight):
    """Writes of one session with consecutive sequence numbers."""

    __slots__ = ("body", "count", "first_seq", "session")

    def __init__(
        self, operations: Sequence[Waiting], stamp: tuple[int, int], count: int, body: bytes
    ) -> None:
        super().__init__(operations)
        self.session, self.first_seq = stamp
        self.count = count
        self.body = body
        """`count` lengths, then the entries."""

    def compact(self) -> None:
        """Keep only the entries of the remaining operations, with their sequence numbers."""
        if None not in self.operations:
            return
        lengths = struct.unpack_from(f"<{self.count}I", self.body)
        kept: list[int] = []
        pieces: list[bytes] = []
        start, first = 4 * self.count, 0
        for span, waiting in zip(self.spans, self.operations, strict=True):
            own = lengths[first : first + span]
            end = start + sum(own)
            if waiting is not None:
                kept += own
                pieces.append(self.body[start:end])
            first, start = first + span, end
        self.operations = list(self.live())
        self.spans = [waiting.count for waiting in self.live()]
        self.count = len(kept)
        self.body = b"".join([struct.pack(f"<{len(kept)}I", *kept), *pieces])

    def stamps(self) -> Iterator[tuple[Ticket, int, int]]:
        """Yield (ticket, session, sequence number) of each remaining operation that is not in a bulk."""
        start, lengths = 4 * self.count, struct.unpack_from(f"<{self.count}I", self.body)
        first = 0
        for span, waiting in zip(self.spans, self.operations, strict=True):
            if isinstance(waiting, Pending):
                _, seq, _ = unpack_stamp(self.body, start)
                yield waiting.ticket, self.session, seq
            start += sum(lengths[first : first + span])
            first += span

    def parts(self, request_id: int, cluster_id: bytes, group: GroupId) -> list[Buffer]:
        """Encode as a WRITE request."""
        request = WriteRequest(request_id, cluster_id, group, self.count, self.body)
        return encode_write_request(request)


class OpenFlight(WriteFlight):
    """The request that opens a session. It contains no operation of a caller."""

    __slots__ = ()

    def __init__(self, nonce: bytes) -> None:
        entry = encode_open_session(nonce=nonce)
        super().__init__((), (0, 0), 1, struct.pack("<I", len(entry)) + entry)

    def compact(self) -> None:
        """Keep the only entry."""


class CloseFlight(WriteFlight):
    """The request that closes a session. It contains no operation of a caller."""

    __slots__ = ()

    def __init__(self, session: int, seq: int) -> None:
        entry = encode_close_session(session, seq)
        super().__init__((), (session, seq), 1, struct.pack("<I", len(entry)) + entry)


class ReadFlight(Flight):
    """Queries of one `mode`."""

    __slots__ = ("mode", "queries")

    is_read = True

    def __init__(self, operations: Sequence[Waiting], mode: ReadMode) -> None:
        super().__init__(operations)
        self.mode = mode
        self.compact()

    def compact(self) -> None:
        """Keep the remaining queries."""
        self.operations = list(self.live())
        self.spans = [waiting.count for waiting in self.live()]
        queries: list[list[object]] = []
        for waiting in self.live():
            if isinstance(waiting, BulkPart):
                queries += waiting.queries()
            else:
                queries.append(_query_fields(waiting.subject))
        self.queries = tuple(queries)

    def parts(self, request_id: int, cluster_id: bytes, group: GroupId) -> list[Buffer]:
        """Encode as a READ request."""
        consistency, max_age_ms = self.mode.consistency, self.mode.max_age_ms
        return encode_read_request(
            ReadRequest(
                request_id, cluster_id, group, consistency, self.queries, max_age_ms=max_age_ms
            )
        )


def _query_fields(subject: Operation | Query) -> list[object]:
    if isinstance(subject, Get):
        return [1, subject.key]
    if isinstance(subject, ModelQuery):
        return [3, subject.packed]
    assert isinstance(subject, Range)
    # A node returns at most RANGE_ITEMS_MAX items, and a larger limit may not fit into the message.
    return [2, subject.start, subject.end, min(subject.limit, RANGE_ITEMS_MAX)]


def decode_result(
    subject: Operation | Query, fields: list[object]
) -> GetResult | RangeResult | bytes:
    """Return one checked result of a READ reply. Raises ValueError if it does not match the query."""
    if isinstance(subject, Get):
        (result,) = GetResults([fields])
        return result
    if isinstance(subject, ModelQuery) and isinstance(fields[0], bytes):
        return fields[0]
    if len(fields) != 3 or not isinstance(subject, Range):
        raise ValueError("the answer is for a different kind of query")
    revision, items, more = cast("tuple[int, list[list[Any]], bool]", fields)
    return RangeResult((revision,), tuple(KeyValue(*item) for item in items), more)
