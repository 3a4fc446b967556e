"""The admin channel: how a supervisor asks a node what it is, and asks it to stop.

    request   msgpack [1, request_id, verb, args]        request_id: u64, verb: str, args: map
    reply     msgpack [1, request_id, ok, payload]       ok: bool; not ok: payload is a text

Any request may have the argument `until_ns`: the time on the receiver's monotonic clock at which its sender gives
up. A receiver that reads it later refuses it. So a request that has timed out cannot take effect when a frozen process
runs again. The receiver's verbs never see this argument.

`status` with an `interval_ns` is a standing request: the node answers it again and again, at each
common instant, until it lapses. Instants are the multiples of the interval on the machine's monotonic
clock, so all nodes tell of the same ones. A node answers between two turns, as soon as an instant has
passed and before it acts on anything that it received after it. So no node's status holds what another
one sent after its own: a follower is never ahead of its leader (a consistent cut, after Chandy and
Lamport).

`messages {watch_ns}` makes its sender the receiver of the node's notes (`node.tracing.messages`), and asks for the
frequent ones for that time. The node sends each `Report` when it is due, as a reply with the id 0.

Node side: `AdminChannel` around a ROUTER that `node.process.sockets` bound and polls. Supervisor side:
`AdminPool`, one DEALER per node, which never blocks: a request to a dead node is refused at once
(IMMEDIATE), one to a frozen node waits in a bounded queue and its late reply is told apart by
its request id. The control socket of the supervisor speaks the same two layouts.
"""

import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgpack
import msgspec
import zmq

from node.raft.types import FOREVER
from node.transport.sockets import Dialer, has_message, send_parts
from node.transport.tcp import dial

if TYPE_CHECKING:
    from node.tracing.messages import MessageTrace, Report

VERSION: Final = 1
MESSAGE_BYTES_MAX: Final = 16 << 20
"""The largest frame has 15 nodes × 1,024 groups × up to 450 bytes (16 elections each): 7 MB. This is
twice that."""
VERB_LENGTH_MAX: Final = 64
REQUESTS_PER_TURN: Final = 16
"""One supervisor sends 10 status requests a second, so 16 per turn clear any backlog."""
REPLIES_PER_TURN: Final = 64
"""Of one node. More than a standing request sends before it lapses, so a slow supervisor never falls behind."""
HIGH_WATER_MARK: Final = 16
INTERVAL_NS_MIN: Final = 10_000_000
"""Interval of a standing request. The supervisor wants ten replies a second."""
_ROUTINE_NS: Final = 1_000_000_000
"""The interval of a standing request while nobody watches the cluster."""
LAPSE_NS: Final = 3_000_000_000
"""A standing request ends after this time, unless the supervisor renews it."""

TOO_LATE: Final = "the request was read after its timeout, so nothing was done"

REPORT_NUMBER: Final = 0
"""No request has this id."""

REQUEST_ITEMS_MAX: Final = 64
REPLY_ITEMS_MAX: Final = 16_384
"""Items of one array. A nested array costs a header of 3 bytes in the frame, but its items cost memory,
and arrays may be nested 1,024 deep. So frames from unknown senders get the smaller limit."""

_LIMITS: Final[dict[str, int]] = {
    "max_buffer_size": MESSAGE_BYTES_MAX,
    "max_map_len": 1_024,
    "max_str_len": 1 << 20,
    "max_bin_len": 1 << 20,
    "max_ext_len": 0,
}


class Malformed(ValueError):
    """A frame that does not belong to this channel. It is dropped and counted."""


class AdminError(Exception):
    """A verb raises this to reply with `ok` False and this text."""


class Request(msgspec.Struct, frozen=True):
    """One decoded request."""

    number: int
    verb: str
    args: Mapping[str, Any]
    until_ns: int = FOREVER

    @property
    def has_expired(self) -> bool:
        """Whether its sender has given up."""
        return time.monotonic_ns() > self.until_ns


class Reply(msgspec.Struct, frozen=True):
    """One decoded reply. `payload` is the verb's result, or a text if `ok` is False."""

    number: int
    ok: bool
    payload: Any


def encode_request(number: int, verb: str, args: Mapping[str, Any] | None = None) -> bytes:
    """Encode a request frame."""
    return _packed([VERSION, number, verb, dict(args or {})])


def encode_reply(reply: Reply) -> bytes:
    """Encode a reply frame."""
    return _packed([VERSION, reply.number, reply.ok, reply.payload])


def decode_request(frame: bytes) -> Request:
    """Decode a request frame. Raises `Malformed` for anything else."""
    number, verb, args = _parts(frame, REQUEST_ITEMS_MAX)
    if not isinstance(verb, str) or len(verb) > VERB_LENGTH_MAX or not isinstance(args, dict):
        raise Malformed("a request must be [1, id, verb, args]")
    if not all(isinstance(name, str) for name in args):
        raise Malformed("argument names must be strings")
    if type(until_ns := args.pop("until_ns", FOREVER)) is not int:
        raise Malformed("`until_ns` must be an integer")
    return Request(number, verb, args, until_ns)


def decode_reply(frame: bytes) -> Reply:
    """Decode a reply frame. Raises `Malformed` for anything else."""
    number, ok, payload = _parts(frame, REPLY_ITEMS_MAX)
    if not isinstance(ok, bool):
        raise Malformed("a reply must be [1, id, ok, payload]")
    return Reply(number, ok, payload)


def _packed(document: list[Any]) -> bytes:
    frame: bytes = msgpack.packb(document)
    return frame


def _parts(frame: bytes, items_max: int) -> tuple[int, Any, Any]:
    """Check the envelope of a request or a reply. Return its id and its last two elements. Raises `Malformed`."""
    if len(frame) > MESSAGE_BYTES_MAX:
        raise Malformed(f"{len(frame)} bytes")
    try:
        unpacker = msgpack.Unpacker(strict_map_key=False, max_array_len=items_max, **_LIMITS)
        unpacker.feed(frame)
        document = unpacker.unpack()
        rest = len(frame) - unpacker.tell()
    except (msgpack.UnpackException, ValueError, TypeError, RecursionError) as error:
        raise Malformed(f"not msgpack: {error}") from None
    # `rest` counts the bytes after the document. A valid frame has none.
    if rest or not isinstance(document, list) or len(document) != 4 or document[0] != VERSION:
        raise Malformed("expected an array of four elements that begins with 1")
    number = document[1]
    if type(number) is not int or not 0 <= number < 1 << 64:
        raise Malformed("the request id must be an unsigned 64-bit integer")
    return number, document[2], document[3]


Verb = Callable[[Mapping[str, Any], int], Any]
"""Executes one request. Arguments: the request's own, and the time (ns, monotonic clock). May raise
`AdminError`. Runs on the main thread."""


class _Standing(msgspec.Struct, frozen=True):
    """A request that is answered at regular times until it ends, and its sender."""

    client: bytes
    request: Request
    interval_ns: int
    lapses_ns: int


class AdminChannel:
    """Serves admin requests on a bound ROUTER. Main thread only; never blocks.

    The caller binds, polls and closes the socket. When `handle_ready` returns, the reply to `stop` was
    sent. Set LINGER so that it leaves the process before the socket closes.
    """

    def __init__(self, socket: zmq.Socket[bytes], verbs: Mapping[str, Verb]) -> None:
        self._socket = socket
        self._verbs = dict(verbs)
        self._standing: _Standing | None = None
        """Only the newest one is kept, because a node has one supervisor."""
        self._turned_ns = 0
        """When `push` was last called. Each multiple of the interval up to then has been dealt with."""
        self._message_trace: MessageTrace | None = None
        self._incarnation = 0
        self._reader = b""
        """Who asked for the notes last."""
        self.requests = 0
        self.uses = 0
        """Counts the answers that show that somebody uses the node. The supervisor's routine polling is left out."""
        self.malformed = 0
        self.refused = 0
        """Requests whose reply was not `ok`."""
        self.dropped = 0
        self.frames_in = 0
        self.frames_out = 0
        self.bytes_in = 0
        self.bytes_out = 0

    @property
    def next_ns(self) -> int:
        """When the next periodic status or the next report of the message trace is due; `FOREVER` if neither is."""
        notes_ns = self._message_trace.next_ns if self._message_trace and self._reader else FOREVER
        if self._standing is None:
            return notes_ns
        interval = self._standing.interval_ns
        # The first multiple of the interval after the last call of `push`.
        status_ns = (self._turned_ns // interval + 1) * interval
        return status_ns if notes_ns == FOREVER else min(notes_ns, status_ns)

    def serve_trace(self, message_trace: MessageTrace, incarnation: int) -> None:
        """Add the verb `messages`, with which the supervisor subscribes to the node's message trace.

        Each report carries `incarnation`, the number that identifies this process.
        """

        def watch(args: Mapping[str, Any], _: int) -> bool:
            """Make the trace record the frequent messages too, for the next `watch_ns`."""
            watch_ns = args.get("watch_ns", 0)
            if type(watch_ns) is not int:
                raise AdminError("messages: `watch_ns` must be an integer")
            message_trace.watch(watch_ns)
            return True

        self._message_trace = message_trace
        self._incarnation = incarnation
        self._verbs["messages"] = watch

    def report_notes(self, *, last: bool = False) -> bool:
        """Send the subscriber a report of the message trace if one is due. Return whether one was due.

        Call this after every turn. With `last`, the process is about to end, so send all notes without any pause.
        """
        message_trace = self._message_trace
        if message_trace is None or not self._reader or message_trace.next_ns == FOREVER:
            return False
        if not last and time.monotonic_ns() < message_trace.next_ns:
            return False
        is_sent = message_trace.report(self._incarnation, self._send_report)
        # A report holds only one batch of notes. At the end, send batches until none is left or a send fails.
        while last and is_sent and message_trace.next_ns != FOREVER:
            is_sent = message_trace.report(self._incarnation, self._send_report)
        return True

    def _send_report(self, report: Report) -> bool:
        return self._send(
            self._reader, Reply(REPORT_NUMBER, ok=True, payload=msgspec.to_builtins(report))
        )

    def push(self, now: int) -> bool:
        """Answer the standing `status` request if a new multiple of its interval has passed. Return whether it did.

        A request that has lapsed is forgotten. Call this before a turn and before `handle_ready`, at the latest when
        `next_ns` has come. Read `now` after the last receive, so that the status holds nothing that arrived later.
        """
        before = self._turned_ns
        self._turned_ns = now
        standing = self._standing
        if standing is None:
            return False
        if now >= standing.lapses_ns:
            self._standing = None
            return False
        # Round down to the newest multiple of the interval. If the previous call came after it, nothing is due.
        instant = now // standing.interval_ns * standing.interval_ns
        if instant <= before:
            return False
        # A short interval means that somebody watches the cluster, which keeps the node from quiescing.
        if standing.interval_ns < _ROUTINE_NS:
            self.uses += 1
        self._answer(standing.client, standing.request, instant)
        return True

    def handle_ready(self, now: int) -> int:
        """Answer waiting requests, at most `REQUESTS_PER_TURN`. Return how many frames were received.

        If it is the maximum, more may wait.
        """
        for taken in range(REQUESTS_PER_TURN):
            if not has_message(self._socket):
                return taken
            parts = self._socket.recv_multipart(zmq.NOBLOCK)
            self.frames_in += 1
            self.bytes_in += sum(map(len, parts))
            if len(parts) != 2:
                self.malformed += 1
                continue
            try:
                request = decode_request(parts[1])
            except Malformed:
                self.malformed += 1
                continue
            self.requests += 1
            # `parts[0]` is the sender's identity. The sender of `messages` gets all later reports of the trace.
            if request.verb == "messages":
                self._reader = parts[0]
            if request.verb == "status" and "interval_ns" in request.args:
                self._stand(parts[0], request, now)
            else:
                # The supervisor renews its subscription by itself. Any other request shows that somebody uses the
                # node.
                is_routine = request.verb == "messages" and not request.args.get("watch_ns")
                if not is_routine:
                    self.uses += 1
                self._answer(parts[0], request, now)
        return REQUESTS_PER_TURN

    def _stand(self, client: bytes, request: Request, now: int) -> None:
        """Make `request` the standing request, which `push` answers periodically until it lapses.

        A request with an invalid interval is counted as malformed, and ignored.
        """
        interval = request.args["interval_ns"]
        if type(interval) is not int or interval < INTERVAL_NS_MIN:
            self.malformed += 1
            return
        self._standing = _Standing(client, request, interval, now + interval + LAPSE_NS)

    def _answer(self, client: bytes, request: Request, at_ns: int) -> None:
        """Run a request and send its reply. Count a refusal, and a reply that could not be sent."""
        answer = self._reply_to(request, at_ns)
        if not answer.ok:
            self.refused += 1
        if not self._send(client, answer):
            self.dropped += 1

    def _send(self, client: bytes, answer: Reply) -> bool:
        """Send a reply without blocking. Return False if it could not be queued."""
        reply = encode_reply(answer)
        try:
            send_parts(self._socket, (client, reply))
            self.frames_out += 1
            self.bytes_out += len(reply)
        except zmq.ZMQError:  # the queue is full, or the client is gone
            return False
        return True

    def _reply_to(self, request: Request, at_ns: int) -> Reply:
        """Run the verb of a request, and return its result or the reason for a refusal."""
        if request.has_expired:
            return Reply(request.number, ok=False, payload=TOO_LATE)
        verb = self._verbs.get(request.verb)
        if verb is None:
            known = ", ".join(sorted(self._verbs))
            return Reply(
                request.number,
                ok=False,
                payload=f"unknown command {request.verb!r}; choose from: {known}",
            )
        try:
            return Reply(request.number, ok=True, payload=verb(request.args, at_ns))
        except AdminError as error:
            return Reply(request.number, ok=False, payload=str(error))


class NodeReply(msgspec.Struct, frozen=True):
    """A reply, and the node that sent it."""

    node: int
    reply: Reply


class AdminPool:
    """Sends requests to the nodes of a cluster. For one thread; no call blocks.

    Add `sockets()` to the caller's poller; `receive` returns the replies that arrived. ZeroMQ connects
    to a restarted node within 10 ms. Messages to the earlier process are dropped.
    """

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], endpoints: Mapping[int, str]):
        self._context = context
        self._dialers: dict[int, Dialer] = {}
        self._number = 0
        """The id of the last request, to any node."""
        self.malformed = 0
        for node, endpoint in endpoints.items():
            self.add(node, endpoint)

    def add(self, node: int, endpoint: str) -> Dialer:
        """Connect to a further node. The caller polls the socket and the monitor of the result."""
        socket = self._context.socket(zmq.DEALER)
        socket.set(zmq.IMMEDIATE, 1)
        socket.set(zmq.LINGER, 0)
        socket.set(zmq.RECONNECT_IVL, 10)
        socket.set(zmq.SNDHWM, HIGH_WATER_MARK)
        socket.set(zmq.RCVHWM, HIGH_WATER_MARK)
        socket.set(zmq.MAXMSGSIZE, MESSAGE_BYTES_MAX)
        self._dialers[node] = dial(socket, endpoint)
        return self._dialers[node]

    def remove(self, node: int) -> Dialer:
        """Forget a node. The caller closes the result."""
        return self._dialers.pop(node)

    def sockets(self) -> Iterable[zmq.Socket[bytes]]:
        """Return the sockets to poll for reading."""
        return [
            socket
            for dialer in self._dialers.values()
            for socket in (dialer.socket, dialer.monitor)
        ]

    def request(self, node: int, verb: str, args: Mapping[str, Any] | None = None) -> int | None:
        """Send a request, and return the number that its reply will carry; None if the node cannot be reached now."""
        self._number += 1
        frame = encode_request(self._number, verb, args)
        try:
            self._dialers[node].socket.send(frame, zmq.NOBLOCK)
        except zmq.Again:
            # The connection may be broken for good, so let the dialer check and reconnect.
            self._dialers[node].maintain()
            return None
        return self._number

    def receive(self, ready: Container[object] | None = None) -> Iterator[NodeReply]:
        """Yield the replies that have arrived, and reconnect to nodes where that is due. Malformed replies are counted.

        `ready` holds the sockets that a poll found readable. Only those are read, each up to `REPLIES_PER_TURN`, so
        the caller polls again for the rest. Without `ready`, every socket is read until it is empty.
        """
        for node, dialer in self._dialers.items():
            if ready is None or dialer.monitor in ready:
                dialer.maintain()
            socket, replies = dialer.socket, 0
            while ready is None or (socket in ready and replies < REPLIES_PER_TURN):
                try:
                    parts = socket.recv_multipart(zmq.NOBLOCK)
                except zmq.Again:
                    break
                replies += 1
                try:
                    reply = decode_reply(parts[-1])
                except Malformed:
                    self.malformed += 1
                    continue
                yield NodeReply(node, reply)

    def close(self) -> None:
        """Close the sockets."""
        for dialer in self._dialers.values():
            dialer.close()
