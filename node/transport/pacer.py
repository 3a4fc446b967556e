"""Paces the bulk frames of one link, so that a narrow link stays full and heartbeats still pass. Pure; in ns.

Theory of operation
-------------------
A frame that takes seconds to cross would hold up every heartbeat behind it. So frames wait in the sender, and
leave in *pieces*. The receiver confirms each piece. Only a `Window` of bytes is unconfirmed: as many as delay a
heartbeat by `QUEUE_NS`. Each *flow*, a type of message in one group, keeps its order, and the flows take turns.

On a busy machine, receipts are late although the link is idle. So each receipt tells the loop lag of its node,
and the window allows for it. That is safe, because the same lag stretches the node's election timeout tenfold.

The links of a node may share one NIC. A link must not take the queue of the others for its own latency, or each would
add `QUEUE_NS` to it. And a link that carries more than the others aims at a shorter queue, so that their shares even out.

The pacer sends nothing twice, because a connection loses bytes only when it breaks. Raft, snapshots and logs
repeat their own messages after a timeout, but not while `is_crossing` says that the flow is only slow.

A link that first connects while the NIC is saturated adds its own `QUEUE_NS`, until the queue has drained once.
A consumer of a log sizes its fetches with the same window rule.

Bulk frames are those that may be large, such as Appends. A *receipt* confirms a piece. Bytes are *under way* until
their receipt arrives. A link *moves* while receipts arrive. The *loop lag* is how late a node's main loop runs.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple

from node.limits import KIB, MIB, PEER_HIGH_WATER_MARK
from node.ports import Flow
from node.raft.messages import Message
from node.raft.types import FOREVER, LONG_AGO
from wal.common.quantities import MS, SECOND

QUEUE_NS: Final = 40 * MS
"""By default, a heartbeat may be 75 ms late before a follower campaigns."""
QUEUE_NS_MAX: Final = 300 * MS
"""On a busy machine."""
PIECE_BYTES_MIN: Final = 512
"""It takes 50 ms at 10 kB/s."""
PIECE_BYTES_MAX: Final = MIB
PIECES_MAX: Final = PEER_HIGH_WATER_MARK // 2
"""Unconfirmed pieces. They must fit into the queue of the socket."""
WAITING_BYTES_MAX: Final = 64 * MIB
"""Four windows of Appends. Beyond that, a flow that already has a frame waiting loses further ones."""
SILENCE_NS: Final = 250 * MS
"""After this time and two round trips without a receipt, a link counts as stopped."""
_HALF_LIFE_NS: Final = 250 * MS
"""Of a window that is not measured. The link may have become narrow meanwhile."""
_FRAME_BYTES: Final = 512
"""The Python objects of one waiting frame."""


def flow_of(message: Message) -> Flow:
    """Return the flow of a message."""
    return type(message), message.group


class Window:
    """The bytes that may be under way, so that a round trip takes `queue_ns` longer than on an idle link."""

    def __init__(self, size_min: int, queue_ns: int, size: int = 0) -> None:
        self.size = size or size_min
        self.size_min = size_min
        self.queue_ns = queue_ns
        self.latency_ns = 0
        """A round trip that a smaller window would not shorten."""
        self.foreign_ns = 0
        """The part of a round trip that the windows of other links may cause."""
        self._shrunk_at = LONG_AGO
        """When a long round trip last made the window shrink."""

    def restart(self) -> None:
        """Begin again with the smallest size."""
        self.size = self.size_min

    def measure(self, confirmed: int, under_way: int, took_ns: int, now: int) -> None:
        """Adapt the window's size to a receipt for `confirmed` bytes, which arrived `took_ns` after they were sent.

        `under_way` is how many bytes were unconfirmed when they left, including themselves. A round trip consists of
        the link's latency and a wait in its queue. First update the estimate of the latency. Then shrink the window if
        the wait exceeds `queue_ns`, and grow it otherwise.
        """
        # A faster round trip always lowers the latency. It rises only if the least possible amount was under way.
        if took_ns < self.latency_ns or (under_way <= self.size_min and not self.latency_ns):
            self.latency_ns = took_ns
        elif under_way <= self.size_min:
            self.latency_ns = max(self.latency_ns, took_ns - self.foreign_ns)
        elif self.size == self.size_min and confirmed == under_way:
            # A single message exceeded the smallest window. Shrinking cannot speed it up, so its time is latency.
            self.latency_ns = min(took_ns, 2 * self.queue_ns)
        waited_ns = took_ns - self.latency_ns
        if self.foreign_ns and 0 < self.size - under_way < PIECE_BYTES_MIN:
            # No further piece fitted, so count the window as full. Otherwise a small one could never grow.
            under_way = self.size
        # At the measured rate, a window of this size would cause exactly the queueing time that is allowed.
        fitting = under_way * (self.latency_ns + self.queue_ns) // max(1, took_ns)
        if waited_ns > self.queue_ns:
            # One stall of a process delays many receipts. They arrive together, and count once.
            if now - self._shrunk_at >= self.queue_ns // 4:
                # Shrink to `fitting`, but by at most half in one step, and never below the minimum.
                self.size = max(min(self.size, fitting), self.size // 2, self.size_min)
                self._shrunk_at = now
            return
        if waited_ns < self.queue_ns // 4:  # with a long latency, `fitting` grows too slowly
            fitting = max(fitting, 2 * under_way)
        # At most fourfold per round trip, because a shaper lets the first bytes pass at full speed.
        self.size = max(self.size, min(fitting, self.size + 3 * confirmed))


@dataclass(slots=True)
class _Waiting[T]:
    content: T
    size: int
    term: int
    since: int
    sent: int = 0


@dataclass(frozen=True, slots=True)
class Piece[T]:
    """The bytes from `start` to `end` of a frame of `size` bytes. Without a frame, it only asks for a receipt."""

    number: int
    flow: Flow
    content: T | None = None
    start: int = 0
    end: int = 0
    size: int = 0
    is_late: bool = False
    """Whether its frame has waited for longer than `QUEUE_NS`."""


class _Sent(NamedTuple):
    number: int
    flow: Flow
    length: int
    under_way: int
    at: int


class Pacer[T]:
    """The sending end of one link."""

    def __init__(
        self,
        send: Callable[[Piece[T]], bool],
        first_number: int = 1,
        *,
        siblings: Callable[[], Iterable[Pacer[T]]] = tuple,
    ) -> None:
        """`send` returns False if a piece cannot leave. Then the waiting frames of its flow are lost.

        `siblings` returns the pacers of all links of the node.
        """
        self._send = send
        self._siblings = siblings
        self._waited_ns = 0
        """The part of the last round trip that was spent in a queue. The other links' pacers read it."""
        self._numbers = count(first_number)
        self._window = Window(KIB, QUEUE_NS)
        self._flows: dict[Flow, deque[_Waiting[T]]] = {}
        """In the order of their turns."""
        self._sent: deque[_Sent] = deque()
        """The pieces whose receipts have not arrived, oldest first. `_under_way` is the sum of their lengths."""
        self._late_at: dict[Flow, int] = {}
        """When each flow last had a piece that had waited long, or whose receipt took long."""
        self._waiting_bytes = 0
        self._under_way = 0
        self._passed_bytes = 0
        """The bytes that `lets_pass` has let through whole since `_period_at`."""
        self._moved_at = LONG_AGO
        """When the last receipt arrived, or when the wait for one began on an idle link."""
        self._halved_at = LONG_AGO
        """When the window was last measured or halved. It decays from then on (`lets_pass`)."""
        self._period_at = LONG_AGO
        """When `lets_pass` began its current period, which lasts one round trip."""
        self._silence_ns = SILENCE_NS
        """How long the link may go without a receipt before it counts as stopped."""
        self._carried = 0.0
        """The confirmed bytes as of `_carried_at`, in a sum in which older bytes count less (`carried`)."""
        self._carried_at = LONG_AGO

    @property
    def next_ns(self) -> int:
        """When `pump` must send an empty piece to ask for an overdue receipt; FOREVER if none is outstanding.

        The pause doubles with each unanswered attempt, from `_silence_ns` up to eight times that.
        """
        if not self._sent:
            return FOREVER
        last = max(self._sent[-1].at, self._moved_at)
        # `last - _moved_at` is how long the link was silent before the last piece. Waiting that long again doubles the
        # silence.
        return last + min(max(self._silence_ns, last - self._moved_at), 8 * self._silence_ns)

    def holds(self, flow: Flow) -> bool:
        """Tell whether frames of a flow wait. A further one must not overtake them."""
        return flow in self._flows

    def is_crossing(self, flow: Flow, now: int) -> bool:
        """Tell whether a flow is slow but still moving, so that its sender need not repeat a message.

        A flow with waiting frames counts while receipts keep arriving. Any other flow counts for a while after its
        last late piece, because the answer to that message needs time too.
        """
        at = self._moved_at if flow in self._flows else self._late_at.get(flow, LONG_AGO)
        return now - at < self._silence_ns

    def crossing(self, now: int) -> list[Flow]:
        """Return the flows that have had to wait, and are crossing."""
        return [flow for flow in {*self._flows, *self._late_at} if self.is_crossing(flow, now)]

    def unsent(self, now: int) -> dict[Flow, int]:
        """Return the waiting bytes of each flow; none if the link has stopped."""
        return {
            flow: sum(frame.size - frame.sent for frame in frames)
            for flow, frames in self._flows.items()
            if self.is_crossing(flow, now)
        }

    def carried(self, now: int) -> float:
        """Return the bytes that the link has carried lately. They count half after a second."""
        # The exponent is minus the age in seconds, so the value halves with each second.
        return self._carried * math.exp2(min(0, self._carried_at - now) / SECOND)

    def lets_pass(self, size: int, now: int) -> bool:
        """Tell whether a frame may leave whole and without a receipt. If so, count its bytes as sent.

        It may if nothing is waiting or unconfirmed, and such frames use at most half of the window in each round
        trip.
        """
        if self._sent or self._flows:
            return False
        window = self._window
        # Without receipts the window is not measured, and the link may have become slower. So the window decays.
        if halvings := (now - self._halved_at) // _HALF_LIFE_NS:
            window.size = max(window.size >> halvings, window.size_min)
            self._halved_at = now
        # A full round trip has passed, so the count of the bytes begins again.
        if now - self._period_at >= window.latency_ns + window.queue_ns:
            self._period_at = now
            self._passed_bytes = 0
        if self._passed_bytes + size > window.size // 2:
            return False
        self._passed_bytes += size
        return True

    def add(self, message: Message, content: T, size: int, now: int) -> bool:
        """Queue the frame of a message, and send as many pieces as the window allows.

        Return False, and drop the frame, if too many bytes wait and its flow already has a frame waiting.
        """
        flow = flow_of(message)
        if flow in self._flows and self._flows[flow][0].term < message.term:
            self._drop(flow)  # the receiver would refuse these frames of an older term
        if flow in self._flows and self._waiting_bytes + size > WAITING_BYTES_MAX:
            return False
        if not self._sent:
            # The link was idle, so the wait for a receipt begins only now.
            self._moved_at = now
        self._flows.setdefault(flow, deque()).append(_Waiting(content, size, message.term, now))
        self._waiting_bytes += size + _FRAME_BYTES
        self.pump(now)
        return True

    def confirm(self, number: int, now: int, lag_ns: int = 0) -> None:
        """Process the receipt for piece `number`, which also confirms all earlier pieces.

        Adapt the window to the measured round trip, and send more pieces. `lag_ns` is the loop lag, by which a
        receipt may be late even on an idle link.
        """
        # Ignore a receipt for a piece that is not outstanding, such as one of an earlier pacer.
        if not self._sent or not self._sent[0].number <= number <= self._sent[-1].number:
            return
        sent = self._sent[0]
        self._carried = self.carried(now)
        self._carried_at = now
        while self._sent and self._sent[0].number <= number:
            sent = self._sent.popleft()
            self._under_way -= sent.length
            self._carried += sent.length
        # An empty piece only asks for a receipt, and says nothing about the bandwidth.
        if sent.length:
            # On a busy machine, receipts are late without any queue. So allow a delay of three times the lag.
            self._window.queue_ns = min(max(QUEUE_NS, 3 * lag_ns), QUEUE_NS_MAX)
            self._heed_siblings(now)
            self._window.measure(sent.length, sent.under_way, now - sent.at, now)
            self._waited_ns = now - sent.at - self._window.latency_ns
            # Tolerate the base silence plus two round trips. One very slow round trip counts only up to a cap.
            self._silence_ns = SILENCE_NS + 2 * min(now - sent.at + lag_ns, 4 * SILENCE_NS)
            if now - sent.at > SILENCE_NS:  # the link has narrowed under a large window
                self._late_at[sent.flow] = now
        self._moved_at = now
        self._halved_at = now
        self.pump(now)

    def _heed_siblings(self, now: int) -> None:
        """Allow for the node's other busy links, which may share its NIC.

        Their queue is not this link's latency. And if this link carries more than their average, it aims at a
        shorter queue, so that the shares even out.
        """
        window = self._window
        # Another link is busy if it has frames waiting, and still receives receipts.
        busy = [
            link
            for link in self._siblings()
            if link._flows and now - link._moved_at < link._silence_ns and link is not self
        ]
        # A link with only the minimum under way causes no queue of its own, so its wait is left out.
        waits_ns = [link._waited_ns for link in busy if link._under_way > window.size_min]
        window.foreign_ns = max(waits_ns, default=0)
        # This compares our bytes with the average of the busy links, without a division by zero if there are none.
        if self._carried * len(busy) > sum(link.carried(now) for link in busy):
            window.queue_ns -= QUEUE_NS // 8

    def pump(self, now: int) -> None:
        """Send the pieces for which the window has room. First ask for an overdue receipt, with an empty piece."""
        if now >= self.next_ns:
            probe: Piece[T] = Piece(next(self._numbers), self._sent[-1].flow)
            if not self._leave(probe, now):
                # The link is down, so the outstanding receipts will not come.
                self._sent.clear()
                self._under_way = 0
        window = self._window.size
        # A piece is a quarter of the window, so that several are under way while the first receipt returns.
        length = min(max(window // 4, PIECE_BYTES_MIN), PIECE_BYTES_MAX)
        while self._flows and self._under_way + length <= window and len(self._sent) < PIECES_MAX:
            self._send_next(length, now)

    def _send_next(self, length: int, now: int) -> None:
        """Send up to `length` bytes of the flow whose turn it is, and move that flow to the end of the order.

        If the piece cannot leave, drop all waiting frames of the flow.
        """
        flow, frames = next(iter(self._flows.items()))
        frame = frames[0]
        start = frame.sent
        frame.sent = min(start + length, frame.size)
        number = next(self._numbers)
        is_late = now - frame.since > QUEUE_NS
        piece = Piece(number, flow, frame.content, start, frame.sent, frame.size, is_late)
        if not self._leave(piece, now):
            self._drop(flow)
            return
        if is_late:
            self._late_at[flow] = now
        if frame.sent == frame.size:
            self._waiting_bytes -= frames.popleft().size + _FRAME_BYTES
        # Inserting the flow again puts it last in the dict, so the other flows get their turns first.
        del self._flows[flow]
        if frames:
            self._flows[flow] = frames

    def _leave(self, piece: Piece[T], now: int) -> bool:
        """Send a piece, and remember it until its receipt. Return False if it cannot leave."""
        if not self._send(piece):
            return False
        length = piece.end - piece.start
        self._under_way += length
        self._sent.append(_Sent(piece.number, piece.flow, length, self._under_way, now))
        return True

    def _drop(self, flow: Flow) -> None:
        """Forget the waiting frames of a flow."""
        self._waiting_bytes -= sum(frame.size + _FRAME_BYTES for frame in self._flows.pop(flow))
        self._late_at.pop(flow, None)
