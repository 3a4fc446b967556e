"""Notes the times at which a sample of the writes passes each stage of a node.

Theory of operation. The sample is every entry whose index is a multiple of `stride`. So all nodes trace the same
entries without a message about it, and a batch is chosen as often as it has writes. The supervisor sets the stride,
collects the traces, and joins those of a leader and its followers (`cluster.emulator.status.write_time`).

The log, the transport and the groups call the tracer only while `stride` is set or a trace is `open`. The Raft core
and the simulator never use it. Times are those of the machine's monotonic clock, which no fault changes.

A trace is *open* until its entry has passed the last stage. A *hop* is the part of a trace that concerns one peer.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from itertools import filterfalse
from typing import Final, NamedTuple

import msgspec

from node.kv.outcomes import Outcomes
from node.raft.messages import Append, AppendReply, Message
from node.raft.types import Batch

OPEN_MAX: Final = 64
"""Traces under way. At 90 samples a second, this leaves out none while writes take less than 0.7 s."""
DONE_MAX: Final = 256
"""Tracing stops when so many traces have not been collected."""
OPEN_NS_MAX: Final = 60_000_000_000
"""An entry that a new leader has overwritten never ends its trace."""


class Hop(msgspec.Struct, array_like=True):
    """The message about an entry to one peer: a leader's Append, or a follower's reply. Times in ns; 0: not yet."""

    handed: int
    """When the transport got it."""
    has_waited: bool = False
    """Whether the leader kept it for a later turn, because too many entries were under way."""
    left: int = 0
    """When it went into the socket, after the delays of its link."""
    was_delayed: bool = False
    """Whether its link has a fault or is slow. Otherwise the time until `left` is only the work of sending."""
    is_far: bool = False
    """Whether the link was narrow, used TCP, or lost it. Then the socket's time is the network's, too."""
    answered: int = 0
    """When the leader read the follower's reply."""


class Trace(msgspec.Struct, array_like=True):
    """One entry on one node. Times in ns; 0: not yet, or not on this node."""

    group: int
    index: int
    term: int
    received: int
    """When a follower read it from the socket."""
    queued: int
    """When the log got it."""
    disk_free: int
    """When the log had finished all earlier writes."""
    gathers: bool
    """Whether the log's policy lets a batch wait for more writes."""
    fsync_ns: int = 0
    """How long its write and sync took; 0 while syncs are off."""
    stored: int = 0
    hops: dict[int, Hop] = msgspec.field(default_factory=dict)
    """By peer."""
    arrived: int = 0
    """When the leader read the client's request. This and all later fields are only the leader's."""
    was_held: bool = False
    """Whether the request waited in the leader's backlog (`node.runtime.backlog`)."""
    request_id: int = 0
    revision: int = 0
    quorum: int = 0
    needs_own_copy: bool = False
    """Whether the leader applies only what it has stored itself, because its engine is on disk."""
    applied: int = 0
    replied: int = 0


Asker = tuple[bytes, int, int, int]
"""A client's request, or the part of it that is in one batch: client, request id, entries and time of arrival."""


class Applied(NamedTuple):
    """A batch that a leader has applied. The last three fields are those of `Trace`."""

    group: int
    base: int
    askers: Sequence[Asker]
    outcomes: Outcomes
    was_held: bool
    quorum: int
    needs_own_copy: bool


class _Open(msgspec.Struct, eq=False):
    trace: Trace
    number: int
    """Of the request to the log."""
    syncs: tuple[int, int]
    """`Log.sync_totals` at the trace's `disk_free`."""
    sends: int = 0
    client: bytes = b""


class WriteTracer:
    """The traces of one node. Main thread, except for `stored`."""

    def __init__(self, clock: Callable[[], int] = time.monotonic_ns) -> None:
        self.stride = 0
        """0: no new traces begin."""
        self.open: tuple[_Open, ...] = ()
        """Replaced as a whole, because the log's thread reads it."""
        self._clock = clock
        self._received = 0
        """When the node last read messages from its peers. A follower's new traces begin at this time."""
        self._done: list[Trace] = []
        """The finished traces that the supervisor has not collected yet."""

    def take(self, stride: int, now: int) -> object:
        """Set the stride, and return the traces that have finished since the last call, as plain values.

        Also discard the open traces that are older than `OPEN_NS_MAX`, because they may never finish.
        """
        done = self._done
        self._done = []
        self.stride = stride
        self.open = tuple(x for x in self.open if now < x.trace.queued + OPEN_NS_MAX)
        return msgspec.to_builtins(done, str_keys=True)

    def begin(
        self,
        batch: tuple[int, int, int, int],
        number: int,
        syncs: tuple[int, int],
        *,
        gathers: bool,
    ) -> None:
        """Open a trace for each sampled entry of a batch, up to `OPEN_MAX` open traces.

        `batch` is the group, the term, and the first and last index. The log gets it as request `number`. `syncs` is
        the log's count of syncs so far and their total time. `gathers` says whether the log may wait for more writes.
        """
        group, term, first, last = batch
        now, stride = self._clock(), self.stride
        first_sampled = first + -first % stride  # the next multiple of the stride
        sampled = range(first_sampled, last + 1, stride)
        for index in sampled[: OPEN_MAX - len(self.open)]:
            trace = Trace(group, index, term, self._received, now, now, gathers)
            self.open += (_Open(trace, number, syncs),)

    def stored(self, number: int, syncs: tuple[int, int]) -> None:
        """Record that the log has completed its requests up to `number`. Runs on the log's thread.

        `syncs` is the log's count of syncs so far and their total time. The growth of both gives the time of one
        sync.
        """
        now = self._clock()
        for traced in self.open:
            trace = traced.trace
            if number < traced.number:
                # The entry still waits behind earlier writes, so its own write begins now at the earliest.
                trace.disk_free, traced.syncs = now, syncs
            elif not trace.stored:
                # A request with several batches may need a sync for each. Only one is this entry's own.
                count, took_ns = syncs[0] - traced.syncs[0], syncs[1] - traced.syncs[1]
                trace.fsync_ns = took_ns // max(1, count)
                # The time of the other syncs counts as waiting for the disk.
                trace.disk_free = min(now, trace.disk_free + took_ns - trace.fsync_ns)
                trace.stored = now

    def received(self, messages: Iterable[Message]) -> None:
        """Record when `messages` were read. For a follower's acknowledgement of a traced entry, complete that hop."""
        self._received = now = self._clock()
        for traced in self.open:
            trace = traced.trace
            for message in messages:
                hop = trace.hops.get(message.sender)
                if hop and not hop.answered and _confirms(message, trace):
                    hop.answered = now

    def handed(self, messages: Iterable[Message]) -> None:
        """Begin a hop for each message that carries or acknowledges a traced entry, as the transport gets it."""
        now = self._clock()
        for traced in self.open:
            trace = traced.trace
            for message in messages:
                if (is_append := _carries(message, trace)) or _confirms(message, trace):
                    if hop := trace.hops.get(message.to):
                        # This is a repeat. If the first message was delayed or never left, a fault is the cause,
                        # so the time counts as the network's.
                        hop.is_far |= hop.was_delayed or not hop.left
                    else:
                        trace.hops[message.to] = Hop(now, has_waited=is_append and traced.sends > 0)
            # Count the calls since the trace began. An Append that comes after the first call has waited for a turn.
            traced.sends += 1

    def left(self, message: Message, *, is_far: bool, was_delayed: bool = False) -> None:
        """Record that a message enters its socket, in the hops of the traced entries that it carries or acknowledges.

        On a follower, the acknowledgement is the last stage, and finishes the trace. `Hop` explains the two flags.
        """
        ended = []
        for traced in self.open:
            hop = traced.trace.hops.get(message.to)
            if hop is None or hop.left:
                continue
            if (is_reply := _confirms(message, traced.trace)) or _carries(message, traced.trace):
                hop.left, hop.is_far = self._clock(), hop.is_far or is_far
                hop.was_delayed = was_delayed
                if is_reply:
                    ended.append(traced)
        if ended:
            self._end(ended)

    def applied(self, batch: Applied) -> None:
        """Record that the leader has applied a batch, and link each traced entry in it to the client's request.

        An entry that no client asked for gets no reply, so its trace is discarded.
        """
        for traced in self.open:
            trace = traced.trace
            place = trace.index - batch.base
            if trace.group != batch.group or not 0 <= place < len(batch.outcomes):
                continue
            trace.applied, trace.revision = self._clock(), batch.outcomes[place].revision
            trace.was_held, trace.quorum = batch.was_held, batch.quorum
            trace.needs_own_copy = batch.needs_own_copy
            # The requests fill the batch in order, each with its number of `entries`.
            for client, request_id, entries, arrived_ns in batch.askers:
                if place < entries:
                    traced.client, trace.request_id, trace.arrived = client, request_id, arrived_ns
                    break
                place -= entries
            else:
                self.open = tuple(x for x in self.open if x is not traced)

    def replied(self, client: bytes, request_id: int) -> None:
        """Record that the leader sends its reply to a request, and finish the traces of that request's entries."""
        ended = []
        for traced in self.open:
            if traced.trace.request_id == request_id and traced.client == client:
                traced.trace.replied = self._clock()
                ended.append(traced)
        if ended:
            self._end(ended)

    def _end(self, ended: list[_Open]) -> None:
        """Keep finished traces for the supervisor. Stop tracing if it no longer collects them."""
        self.open = tuple(filterfalse(set(ended).__contains__, self.open))
        for traced in ended:
            if len(self._done) < DONE_MAX:
                self._done.append(traced.trace)
            else:
                self.stride = 0


def _carries(message: Message, trace: Trace) -> bool:
    """Tell whether a message is an Append that contains the traced entry."""
    if type(message) is not Append or message.group != trace.group or not message.batches:
        return False
    last = message.batches[-1]
    meta = last.meta if isinstance(last, Batch) else last
    return message.prev_index < trace.index <= meta.last_index


def _confirms(message: Message, trace: Trace) -> bool:
    """Tell whether a message is a follower's acknowledgement of the traced entry."""
    if type(message) is not AppendReply:
        return False
    return message.ok and message.group == trace.group and message.index >= trace.index
