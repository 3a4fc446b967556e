"""Sends the requests of one group and retries them. Without I/O.

Theory of operation. Operations wait in a queue until the window has room for a request. Then all
that wait go into one request (natural batching, no timer). Until a leader has answered, only one
request is in flight. Slow answers widen the window (see `pace`).

*When is a failure definite?* Each attempt to send a request has its own request id. An attempt is
answered or stays unanswered. All refusals except LEAD_LOST are definite: that attempt changed
nothing. If an operation fails while its request is in doubt (see `request`), it may have been
applied: IndefiniteError. Otherwise it certainly was not: DefiniteError. Then it must never be sent
again, so completed operations are removed before each attempt. A request in doubt is sent
unchanged, because a late answer to an earlier attempt refers to the old positions.

*When does a request time out?* A node answers in order. So the clock of a request starts when the
request before it is answered, and only the oldest one can time out. The timeout is four times the average answer time, measured in the
same way. Late answers count for this average too.

*How far may sequence numbers run ahead?* Replicas keep REPLIES_PER_SESSION_MAX replies from
`acked_below` on. If one request is stuck, `acked_below` stays at its first number while other
requests pass it. So no request may use a number beyond that limit; otherwise the stuck request
would be answered with STALE.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from cluster.client.bulk import BulkPart, GetResults
from cluster.client.pace import NEVER
from cluster.client.request import (
    Attempt,
    CloseFlight,
    Flight,
    OpenFlight,
    ReadFlight,
    Waiting,
    WriteFlight,
    decode_result,
)
from cluster.client.route import NearestRoute, Route
from cluster.client.shared import Shared
from cluster.client.types import (
    LINEARIZABLE,
    PIPELINED_MIN,
    REQUESTS_IN_FLIGHT,
    ClientError,
    Completion,
    DefiniteError,
    IndefiniteError,
    NoQuorumDefiniteError,
    NoQuorumIndefiniteError,
    Outgoing,
    ReadMode,
    Result,
)
from cluster.client.window import Window
from node.kv.commands import (
    SESSION_ID,
    SINGLE_ID_MIN,
    Operation,
    OutcomeCode,
    encode_single,
    entry_header,
)
from node.kv.outcomes import Outcomes
from node.limits import REPLIES_PER_SESSION_MAX
from node.raft.types import NO_NODE, GroupId, NodeId
from node.wire.client import ReadReply, Refusal, Reply, Status, WriteReply

_SERVICE_TIMES: Final = 4
"""The timeout is this many average answer times."""

_RESULTS: Final = frozenset(
    (OutcomeCode.OK, OutcomeCode.ABSENT, OutcomeCode.CONFLICT, OutcomeCode.BATCH_ABORTED)
)
_TRY_ELSEWHERE: Final = frozenset((Status.NOT_LEADER, Status.LEAD_LOST, Status.READ_ABORTED))
_by_age: Final = attrgetter("number")


class Pipeline:
    """The requests of one group: writes and linearizable reads, or the reads of another `mode`.

    With `pinned`, only that node may answer. Then a write fails as soon as the node cannot take it.
    """

    __slots__ = (
        "_further_at",
        "_mode",
        "_next_seq",
        "_pinned",
        "_polled_at",
        "_reads",
        "_session",
        "_shared",
        "_usual_window",
        "_windows",
        "_writes",
        "group",
        "route",
    )

    def __init__(
        self,
        shared: Shared[Pipeline],
        group: GroupId,
        pinned: NodeId = NO_NODE,
        mode: ReadMode = LINEARIZABLE,
    ) -> None:
        self.group = group
        self.route: Route
        if not mode.needs_leader and not pinned:
            self.route = NearestRoute(shared)
        else:
            self.route = Route(shared.nodes, shared.config, pinned)
        self._mode = mode
        self._shared = shared
        self._pinned = pinned
        self._usual_window = min(shared.config.requests_in_flight, REQUESTS_IN_FLIGHT)
        self._writes: deque[Waiting] = deque()
        self._reads: deque[Waiting] = deque()
        self._windows = Window(self._timeout), Window(self._timeout)
        """For writes and for reads, so `is_read` is the index."""
        self._session = 0
        self._next_seq = 1
        self._polled_at = 0
        self._further_at = NEVER
        """When a waiting operation may leave although the usual window is full."""

    def submit(self, waiting: Waiting) -> None:
        """Queue an operation, or a part of a bulk, for the next request."""
        (self._reads if waiting.is_read else self._writes).append(waiting)
        self._shared.pending += waiting.count
        self._shared.pending_bytes += waiting.size

    def close_session(self) -> None:
        """Close the session on the nodes. A later write opens a new one.

        Requests that are still in flight are applied before that, or never.
        """
        if self._session:
            self._add(CloseFlight(self._session, self._next_seq))
            self._session = 0

    @property
    def idle(self) -> bool:
        """Whether there is nothing to send and nothing to wait for."""
        writes, reads = self._windows
        return not (writes.flights or reads.flights or self._writes or self._reads)

    def next_event(self) -> int:
        """Return when `poll` has something to do, even without a reply. Call this right after a poll."""
        event = self._further_at
        for flight in self._timed():
            event = min(event, flight.timeout_at)
        resume_at = self.route.resume_at
        if resume_at > self._polled_at and (self._writes or self._reads or self._unsent()):
            event = min(event, resume_at)
        return event

    def _flights(self) -> list[Flight]:
        writes, reads = self._windows
        return sorted([*writes.flights, *reads.flights], key=_by_age)

    def _timed(self) -> list[Flight]:
        """Return the requests whose clocks run."""
        return [next(iter(x.awaited.values())) for x in self._windows if x.awaited]

    def _unsent(self) -> list[Flight]:
        writes, reads = self._windows
        if len(writes.flights) + len(reads.flights) == len(writes.awaited) + len(reads.awaited):
            return []
        return [flight for flight in self._flights() if not flight.current]

    # --- sending ----------------------------------------------------------------------

    def poll(self, now: int) -> None:
        """Handle timeouts, send requests again, and then fill the window with new ones."""
        self._polled_at, self._further_at = now, NEVER
        for flight in self._timed():
            if flight.current and flight.timeout_at <= now:
                node = flight.attempts[flight.current].node
                self._give_up_on(node)
                self.route.timed_out(node, now, self._shared.answer_ns_max())
        if self._shared.round_trips:
            self.route.choose_nearest(now)
        if now < self.route.resume_at:
            return
        for flight in self._unsent():
            if self._may_send():
                if not flight.in_doubt:
                    flight.compact()
                self._send(flight, now)
        while (self._writes or self._reads) and self._may_send():
            fresh = self._next_flight()
            if fresh is None:
                return
            self._add(fresh)
            self._send(fresh, now)

    def _add(self, flight: Flight) -> None:
        flight.number = self._shared.next_request_id
        self._windows[flight.is_read].flights[flight] = None

    def _may_send(self) -> bool:
        return self.route.confirmed or not any(window.awaited for window in self._windows)

    def _next_flight(self) -> Flight | None:
        """Build the next request, if something waits and the window has room."""
        size, (writes, reads) = self._shared.config.requests_in_flight, self._windows
        if self._writes and ((free := size - len(writes.flights)) > 0 or self._may_widen(writes)):
            if self._session:
                flight = self._next_write(writes, free)
                if flight is not None:
                    return flight
            elif not any(isinstance(flight, OpenFlight) for flight in writes.flights):
                return self._single_write() or OpenFlight(self._shared.session_nonce())
        if self._reads and ((free := size - len(reads.flights)) > 0 or self._may_widen(reads)):
            return self._build_read(free)
        return None

    def _single_write(self) -> WriteFlight | None:
        """Build a request that needs no session, if the caller has asked for one and the next write can be one."""
        shared, waiting = self._shared, self._writes[0]
        clock, shared.single_clock = shared.single_clock, 0
        if not clock or isinstance(waiting, BulkPart) or not isinstance(waiting.subject, Operation):
            return None
        if (entry := encode_single(waiting.subject, shared.nonce, clock)) is None:
            return None
        body = struct.pack("<I", len(entry)) + entry
        return WriteFlight([self._writes.popleft()], (SINGLE_ID_MIN, clock), 1, body)

    def _may_widen(self, window: Window) -> bool:
        at = window.pace.further_at(self._shared, window.flights)
        if self._polled_at < at < self._further_at:
            self._further_at = at
        return at <= self._polled_at

    def _build_read(self, free: int) -> ReadFlight:
        """Build a read request from the queue. As for writes, a bulk gets its own if the window has room."""
        queue = self._reads
        room = self._shared.config.request_queries
        operations: list[Waiting] = []
        while queue and room:
            waiting = queue[0]
            if type(waiting) is BulkPart:
                if operations and free > 1:
                    break
                if waiting.count > room:
                    waiting, rest = waiting.cut(room)
                    queue[0] = rest
                    operations.append(waiting)
                    break
            operations.append(queue.popleft())
            room -= waiting.count
        return ReadFlight(operations, self._mode)

    def _next_write(self, window: Window, free: int) -> WriteFlight | None:
        """Build a request with all waiting writes, with a part of them, or with a probe (see `pace`)."""
        pace, queue = window.pace, self._writes
        if pace.probe in window.flights:
            return None
        are_singles = len(queue) > 1 and type(queue[0]) is not BulkPart
        part_bytes = pace.part_bytes(self._shared) if are_singles else 0
        if not part_bytes or window.flights or pace.is_probed:
            return self._build_write(free, part_bytes)
        pace.probe = probe = self._build_write(free, 1)
        return probe

    def _build_write(self, free: int, part_bytes: int) -> WriteFlight | None:
        """Build a write request from the queue, as large as one request and the sequence numbers allow.

        If the window has room for more requests (`free`), a bulk gets its own request. Its caller
        chose the size, and while one request is written to disk another can travel. For the same reason,
        many single operations are shared among the requests of the window.
        """
        session = self._session
        first_seq = seq = self._next_seq
        acked_below = first_seq
        for flight in self._windows[False].flights:
            if isinstance(flight, WriteFlight) and flight.session == session:
                acked_below = flight.first_seq  # the oldest request has the lowest numbers
                break
        config = self._shared.config
        last = min(first_seq + config.request_operations, acked_below + REPLIES_PER_SESSION_MAX)
        room = config.request_bytes
        share = max(PIPELINED_MIN, -(-self._shared.pending // config.requests_in_flight))
        spare = room - part_bytes if part_bytes else 0
        queue = self._writes
        operations: list[Waiting] = []
        lengths: list[int] = []
        pieces: list[bytes] = []
        while queue and seq < last and room > spare:
            waiting = queue[0]
            if type(waiting) is BulkPart:
                if operations and free > 1:
                    break
                fitting = waiting.fitting(last - seq, room)
                if not fitting:
                    if operations:
                        break
                    fitting = 1  # larger than any request, so it is sent alone
                queue.popleft()
                if fitting < waiting.count:
                    waiting, rest = waiting.cut(fitting)
                    queue.appendleft(rest)
                lengths += waiting.sizes
                pieces += waiting.entries((session, seq, acked_below))
            else:
                operation = waiting.subject
                assert isinstance(operation, Operation)
                if operations and (operation.size > room or len(operations) >= share):
                    break
                queue.popleft()
                lengths.append(operation.size)
                pieces.append(entry_header(operation, session, seq, acked_below))
                pieces += operation.body
            operations.append(waiting)
            room -= waiting.size
            seq += waiting.count
        if not operations:
            return None
        self._next_seq = seq
        packed = struct.pack(f"<{len(lengths)}I", *lengths)
        return WriteFlight(
            operations, (session, first_seq), len(lengths), b"".join([packed, *pieces])
        )

    def _send(self, flight: Flight, now: int) -> None:
        shared = self._shared
        node = self.route.target
        request_id = shared.take_request_id()
        self._windows[flight.is_read].sent(flight, request_id, Attempt(node, now))
        shared.requests[request_id] = (self, flight)
        parts = flight.parts(request_id, shared.cluster_id, self.group)
        shared.outgoing.append(Outgoing(node, request_id, parts))

    def _timeout(self, flight: Flight) -> int:
        config = self._shared.config
        service_ns = self._windows[flight.is_read].pace.service_ns
        usual = max(config.request_timeout_ns, _SERVICE_TIMES * service_ns)
        timeout = min(usual << min(flight.silences, 32), config.request_timeout_ns_max)
        if (allowance_ns := self._shared.allowance_ns) is not None:
            window = config.requests_in_flight * config.request_bytes
            timeout += allowance_ns(min(self._shared.pending_bytes, window))
        return timeout

    # --- what happened to an attempt --------------------------------------------------

    def is_aimed(self, flight: Flight) -> bool:
        """Tell whether a request is a write for one node, which does not wait for an election."""
        return bool(self._pinned) and not flight.is_read

    def not_sent(self, flight: Flight, request_id: int, now: int) -> None:
        """An attempt could not be sent, so the node never saw it."""
        if flight.current == request_id:
            self._windows[flight.is_read].stop_waiting(flight)
        node = flight.attempts.pop(request_id).node
        self._shared.requests.pop(request_id, None)
        self.route.not_connected(node, now)

    def peer_lost(self, node: NodeId, now: int) -> None:
        """The connection to a node broke. No more answers are expected from it."""
        self._give_up_on(node)
        self.route.failed(node, now, "connection lost")

    def _give_up_on(self, node: NodeId) -> None:
        """Stop waiting for a node, and send its requests again.

        A node answers in order. So if one request times out, all requests after it do as well.
        """
        for window in self._windows:
            for request_id, flight in list(window.awaited.items()):
                if flight.attempts[request_id].node == node:
                    window.stop_waiting(flight)
                    flight.silences += 1

    def answered(self, flight: Flight, request_id: int, reply: Reply, now: int) -> None:
        """Process the answer to an attempt, even if that attempt has timed out."""
        attempt = flight.attempts.pop(request_id)
        node = attempt.node
        self._shared.requests.pop(request_id, None)
        if isinstance(reply, Refusal):
            self._windows[flight.is_read].pass_clock(request_id, attempt.since)
            self._refused(flight, (request_id, node), reply, now)
            return
        self._learn_service(flight, request_id, attempt, now)
        self.route.succeeded(node, reply.origin, now)
        if type(flight) is OpenFlight:  # `isinstance` of an abstract class costs a call
            self._opened(flight, reply)
        elif isinstance(flight, WriteFlight):
            self._written(flight, reply)
        else:
            self._read(flight, reply)

    def _learn_service(self, answered: Flight, request_id: int, attempt: Attempt, now: int) -> None:
        """Update the average answer time. The clock of the next request starts now.

        Reads can overtake writes, so each kind has its own average.
        """
        window = self._windows[answered.is_read]
        service_ns, latency_ns = now - attempt.since, now - answered.sent_at
        if self._shared.round_trips:
            is_repeated = answered.current != request_id
            self.route.note_latency(attempt.node, service_ns if is_repeated else latency_ns, now)
        if len(window.flights) > self._usual_window:
            # A wider window brings answers closer together, which must not shorten the timeout.
            service_ns = max(service_ns, latency_ns // self._usual_window)
        window.pace.learn(answered, service_ns, latency_ns)
        window.pass_clock(request_id, now)

    def _refused(
        self, flight: Flight, attempt: tuple[int, NodeId], reply: Refusal, now: int
    ) -> None:
        request_id, node = attempt
        status = reply.status
        flight.lost = flight.lost or status is Status.LEAD_LOST
        if status in _TRY_ELSEWHERE:
            self.route.refused(node, reply.origin, now)
        elif status is Status.BUSY:
            self.route.busy(node, reply.origin, now)
        elif status is Status.DISK_FULL:
            self.route.succeeded(node, reply.origin, now)
        if flight.current != request_id:
            return  # a later attempt is in flight, and its answer decides
        self._windows[flight.is_read].stop_waiting(flight)
        if (status not in _TRY_ELSEWHERE or self.is_aimed(flight)) and status is not Status.BUSY:
            self._fail(flight, f"node {node}: {status.name} {reply.text}".rstrip(), status)

    def _opened(self, flight: OpenFlight, reply: Reply) -> None:
        self._drop(flight)
        detail = (
            reply.outcomes[0].detail if isinstance(reply, WriteReply) and reply.outcomes else b""
        )
        if len(detail) == SESSION_ID.size:
            (self._session,) = SESSION_ID.unpack(detail)
            self._next_seq = 1
        else:
            self._fail_writes("the answer to open_session contains no session")

    def _written(self, flight: WriteFlight, reply: Reply) -> None:
        if not isinstance(reply, WriteReply) or len(reply.outcomes) != flight.count:
            # The answer is OK, so some operations were applied, but it is unknown which.
            flight.lost = True
            self._fail(flight, "the answer does not match the request")
            return
        doubt = flight.in_doubt
        self._drop(flight)
        expired: list[Waiting] = []
        outcomes, end = reply.outcomes, 0
        run = outcomes.run
        singles = run or outcomes  # a run finds an outcome without a search
        for waiting, span in zip(flight.operations, flight.spans, strict=True):
            start, end = end, end + span
            if type(waiting) is BulkPart:
                expired += self._bulk_written(waiting, outcomes[start:end], doubt=doubt)
            elif waiting is not None:
                outcome = singles[start]
                if outcome.code in _RESULTS:
                    self._complete(waiting, outcome)
                elif outcome.code == OutcomeCode.SESSION_EXPIRED and not doubt:
                    expired.append(waiting)
                else:
                    self._complete(waiting, None, _error_of(outcome.code))
        if run is None and flight.session == self._session:
            codes = {outcome.code for outcome in reply.outcomes}
            if OutcomeCode.SESSION_EXPIRED in codes:
                self._session = 0
        if expired:  # never applied and not in flight, so they can be sent in a new session
            self._writes.extendleft(reversed(expired))

    def _bulk_written(
        self, part: BulkPart, outcomes: Outcomes, *, doubt: bool
    ) -> Sequence[BulkPart]:
        """Give a part of a bulk its outcomes. Return the operations that must be sent in a new session."""
        if outcomes.run is not None:
            self._succeed(part, outcomes)
            return ()
        good: tuple[list[int], Outcomes] = [], Outcomes()
        expired: list[int] = []
        for place, outcome in zip(part.places, outcomes, strict=True):
            if outcome.code in _RESULTS:
                good[0].append(place)
                good[1].add(outcome)
            elif outcome.code == OutcomeCode.SESSION_EXPIRED and not doubt:
                expired.append(place)
            else:
                self._complete(BulkPart(part.bulk, [place]), None, _error_of(outcome.code))
        if good[0]:
            self._succeed(BulkPart(part.bulk, good[0]), good[1])
        return (BulkPart(part.bulk, expired),) if expired else ()

    def _read(self, flight: Flight, reply: Reply) -> None:
        self._drop(flight)
        results = reply.results if isinstance(reply, ReadReply) else ()
        if not 0 < len(results) <= sum(flight.spans):
            for pending in flight.live():
                self._complete(
                    pending, None, DefiniteError("the answer does not match the request")
                )
            return
        left: list[Waiting] = []
        start = 0
        for asked, span in zip(flight.operations, flight.spans, strict=True):
            own = results[start : start + span]
            start += span
            if asked is None:
                continue
            if isinstance(asked, BulkPart) and 0 < len(own) < span:
                asked, rest = asked.cut(len(own))  # noqa: PLW2901
                left.append(rest)
            if own:
                self._answer_read(asked, own)
            else:
                left.append(asked)  # the reply was full
        self._reads.extendleft(reversed(left))

    def _answer_read(self, asked: Waiting, results: Sequence[list[object]]) -> None:
        try:
            if isinstance(asked, BulkPart):
                self._succeed(asked, GetResults(results))
            else:
                self._complete(asked, decode_result(asked.subject, results[0]))
        except ValueError as error:
            self._complete(asked, None, DefiniteError(f"a malformed answer: {error}"))

    # --- ends -------------------------------------------------------------------------

    def expire(self, now: int) -> int:
        """Fail the operations that are past their deadline. Return the earliest remaining deadline."""
        earliest = NEVER
        for queue in (self._writes, self._reads):
            for _ in range(len(queue)):
                pending = queue.popleft()
                if pending.deadline <= now:
                    self._complete(pending, None, self._too_late(pending, None))
                else:
                    queue.append(pending)
                    earliest = min(earliest, pending.deadline)
        for flight in self._flights():
            live = 0
            for position, late in enumerate(flight.operations):
                if late is None:
                    continue
                if late.deadline <= now:
                    self._complete(late, None, self._too_late(late, flight))
                    flight.operations[position] = None
                else:
                    live += 1
                    earliest = min(earliest, late.deadline)
            wanted = isinstance(flight, CloseFlight) or (
                isinstance(flight, OpenFlight) and self._writes
            )
            if not live and not wanted:
                self._drop(flight)
        return earliest

    def _too_late(self, pending: Waiting, flight: Flight | None) -> ClientError:
        """Return the error for an operation that timed out. `flight` is None if it was never sent."""
        doubt = isinstance(flight, WriteFlight) and flight.in_doubt
        unheard = self.route.heard_at <= pending.submitted and not self._pinned
        seconds = max(0, pending.deadline - pending.submitted) / 1e9
        text = f"not answered within {seconds:.3g} s; last problem: {self.route.trouble}"
        if unheard:
            return NoQuorumIndefiniteError(text) if doubt else NoQuorumDefiniteError(text)
        error = IndefiniteError(text) if doubt else DefiniteError(text)
        error.timed_out = True
        return error

    def abandon(self, reason: str) -> None:
        """Fail everything, because the client closes."""
        for flight in self._flights():
            self._fail(flight, reason)
        self._fail_writes(reason)
        while self._reads:
            self._complete(self._reads.popleft(), None, DefiniteError(reason))

    def _fail(self, flight: Flight, reason: str, status: Status | None = None) -> None:
        """Fail all operations in a request. If it was to open a session, also fail the queued writes."""
        doubt = isinstance(flight, WriteFlight) and flight.in_doubt
        self._drop(flight)
        error = IndefiniteError if doubt else DefiniteError
        for pending in flight.live():
            self._complete(pending, None, error(reason, status=status))
        if isinstance(flight, OpenFlight):
            self._fail_writes(reason, status)

    def _fail_writes(self, reason: str, status: Status | None = None) -> None:
        while self._writes:
            self._complete(self._writes.popleft(), None, DefiniteError(reason, status=status))

    def _drop(self, flight: Flight) -> None:
        """Forget a request. Later answers to it are ignored."""
        window = self._windows[flight.is_read]
        window.stop_waiting(flight)
        del window.flights[flight]
        for request_id in flight.attempts:
            self._shared.requests.pop(request_id, None)

    def _complete(
        self, waiting: Waiting, result: Result | None, error: ClientError | None = None
    ) -> None:
        shared = self._shared
        shared.pending -= waiting.count
        shared.pending_bytes -= waiting.size
        completion: Completion | None
        if type(waiting) is BulkPart:
            assert error is not None, "`_succeed` handles outcomes"
            completion = waiting.bulk.failed(waiting.places, error)
        elif waiting.gather is None:
            completion = Completion(waiting.ticket, result, error)
        else:
            completion = waiting.gather.add(self.group, result, error)
        if completion is not None:
            shared.completions.append(completion)

    def _succeed(self, part: BulkPart, results: Outcomes | GetResults) -> None:
        shared = self._shared
        shared.pending -= part.count
        shared.pending_bytes -= part.size
        completion = part.bulk.succeeded(part.places, results)
        if completion is not None:
            shared.completions.append(completion)


def _error_of(code: int) -> ClientError:
    """Return the error for an outcome code that is not a result."""
    if code == OutcomeCode.BAD_OPERATION:
        return DefiniteError("the node cannot read this operation")
    name = OutcomeCode(code).name if code in list(OutcomeCode) else code
    text = f"answered {name} after an earlier attempt that may have been applied"
    return IndefiniteError(text)
