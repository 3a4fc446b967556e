"""The operations of one pipeline that wait for a request, and how requests are built from them. Without I/O.

*How far may sequence numbers run ahead?* Replicas keep REPLIES_PER_SESSION_MAX replies from
`acked_below` on. If one request is stuck, `acked_below` stays at its first number while other
requests pass it. So no request may use a number beyond that limit; otherwise the stuck request
would be answered with STALE.

*When does a bulk get a request of its own?* Whenever the window has room for a further request. The
bulk's caller chose its size, and while one request is written to disk another can travel. For the same
reason, many single writes are spread over the requests of the window.

*Terms.* Each write gets the next sequence number of the client's session. `acked_below` tells the nodes that the
client needs no more answers below that number. A *bulk* is many operations submitted in one call, and a *single*
write is one outside a bulk. The *window* limits the number of requests in flight.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import Any, Final

from cluster.client.bulk import BulkPart
from cluster.client.request import Flight, ReadFlight, Waiting, WriteFlight, join_entries
from cluster.client.shared import Shared
from cluster.client.types import PIPELINED_MIN, ReadMode
from node.kv.commands import SINGLE_ID_MIN, Operation, encode_single, entry_header
from node.limits import REPLIES_PER_SESSION_MAX

NO_SESSION: Final = 0


class WriteQueue:
    """The writes that wait for a request, and the session that gives them their sequence numbers."""

    __slots__ = ("_next_seq", "_shared", "session", "waiting")

    def __init__(self, shared: Shared[Any]) -> None:
        self._shared = shared
        self.waiting: deque[Waiting] = deque()
        self.session = NO_SESSION
        self._next_seq = 1

    def begin_session(self, session: int) -> None:
        """Use a session that the nodes have just opened."""
        self.session = session
        self._next_seq = 1

    def end_session(self) -> tuple[int, int]:
        """Stop using the session. Return its id and its next sequence number."""
        ended = self.session
        self.session = NO_SESSION
        return ended, self._next_seq

    def take_without_session(self) -> WriteFlight | None:
        """Build a request that sends the first queued write without a session. Return None if that is not possible.

        It is possible only after `ClientCore.expect_one_write`, and only for the kinds of write that `encode_single`
        accepts. The nodes recognize a retry by the client's nonce and clock.
        """
        shared = self._shared
        clock_us = shared.single_clock
        shared.single_clock = 0  # only the client's first write may go without a session
        first = self.waiting[0]
        if not clock_us or isinstance(first, BulkPart) or not isinstance(first.subject, Operation):
            return None
        entry = encode_single(first.subject, shared.nonce, clock_us)
        if entry is None:
            return None
        body = join_entries([len(entry)], [entry])
        # A reserved id stands in for the session, and the clock for the sequence number. The count is 1.
        return WriteFlight([self.waiting.popleft()], SINGLE_ID_MIN, clock_us, 1, body)

    def take_requests(
        self, in_flight: Iterable[Flight], free: int, requests_max: int, part_bytes: int
    ) -> list[Flight]:
        """Build up to `requests_max` requests of the session, as far as the sequence numbers allow.

        `in_flight` has the unfinished requests, oldest first, and their window has room for `free` more.
        Unless `part_bytes` is 0, a request of single writes ends when it has reached that size.
        """
        shared = self._shared
        config = shared.config
        # The client needs no answer below the lowest sequence number in flight, or the next one if none is in flight.
        acked_below = self._next_seq
        for flight in in_flight:
            if isinstance(flight, WriteFlight) and flight.session == self.session:
                acked_below = flight.first_seq  # the oldest request has the lowest numbers
                break
        seq_limit = acked_below + REPLIES_PER_SESSION_MAX
        # Spread many single writes evenly over the window, so that the client and the nodes work in parallel.
        singles_max = max(PIPELINED_MIN, math.ceil(shared.pending / config.requests_in_flight))
        requests: list[Flight] = []
        for built in range(requests_max):
            if not self.waiting or self._next_seq >= seq_limit:
                break
            requests.append(self._take_request(acked_below, free - built, singles_max, part_bytes))
        return requests

    def _take_request(
        self, acked_below: int, free: int, singles_max: int, part_bytes: int
    ) -> WriteFlight:
        """Remove writes from the front of the queue, number them, and encode them as one request.

        The request always gets the first write, however large. It ends at the configured limits of operations and
        bytes, or when the sequence numbers run too far ahead of `acked_below`. Single writes also end it at
        `singles_max` writes, or at `part_bytes` unless that is 0. The window has room for `free` requests, including
        this one.
        """
        queue = self.waiting
        config = self._shared.config
        session = self.session
        first_seq = self._next_seq
        seq_end = min(first_seq + config.request_operations, acked_below + REPLIES_PER_SESSION_MAX)
        bytes_max = config.request_bytes
        # `part_bytes` does not apply to a bulk, because its caller has chosen its size.
        is_divided = part_bytes and type(queue[0]) is not BulkPart
        enough_bytes = part_bytes if is_divided else bytes_max
        operations: list[Waiting] = []
        lengths: list[int] = []
        pieces: list[bytes] = []
        seq = first_seq
        size = 0
        while queue and seq < seq_end and size < enough_bytes:
            waiting = queue[0]
            if type(waiting) is BulkPart:
                if operations and free > 1:
                    break  # the bulk gets the next request
                # Take as many of the bulk's writes as fit. An empty request takes one even if it is too large.
                fitting = waiting.fitting(seq_end - seq, bytes_max - size)
                if operations and not fitting:
                    break
                waiting = _take_from_bulk(queue, waiting, fitting or 1)
                lengths += waiting.sizes
                pieces += waiting.entries((session, seq, acked_below))
            else:
                if operations and (
                    size + waiting.size > bytes_max or len(operations) >= singles_max
                ):
                    break
                queue.popleft()
                operation = waiting.subject
                assert isinstance(operation, Operation)
                lengths.append(operation.size)
                pieces.append(entry_header(operation, session, seq, acked_below))
                pieces += operation.body
            operations.append(waiting)
            size += waiting.size
            seq += waiting.count
        self._next_seq = seq
        body = join_entries(lengths, pieces)
        return WriteFlight(operations, session, first_seq, seq - first_seq, body)


def take_read_request(
    queue: deque[Waiting], mode: ReadMode, queries_max: int, free: int
) -> ReadFlight:
    """Remove up to `queries_max` reads from the front of `queue`, and return them as one request.

    The window has room for `free` requests, including this one. If another fits, a bulk starts a request of its own.
    """
    room = queries_max
    operations: list[Waiting] = []
    while queue and room:
        waiting = queue[0]
        if type(waiting) is BulkPart:
            if operations and free > 1:
                break  # the bulk gets the next request
            waiting = _take_from_bulk(queue, waiting, room)
        else:
            queue.popleft()
        operations.append(waiting)
        room -= waiting.count
    return ReadFlight(operations, mode)


def _take_from_bulk(queue: deque[Waiting], first: BulkPart, count_max: int) -> BulkPart:
    """Remove and return up to `count_max` operations of `first`, the bulk part at the front of `queue`.

    If it has more operations, the rest stays at the front.
    """
    if first.count <= count_max:
        queue.popleft()
        return first
    taken, rest = first.cut(count_max)
    queue[0] = rest
    return taken
