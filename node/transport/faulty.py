"""Sends frames over links that are slow or have a fault. It drops, damages, delays or holds them.

A frame passes up to three stages: a hold, the other faults of its link, and a queue in which it waits for its
time. So a message that is delivered by a person does not cross a cut. All stages are in the sender's process, and
their frames are lost when it ends.

A frame is an encoded message. During a *hold* (`net hold`), every frame waits until a person delivers, drops or
copies it. A *cut* drops the frames of a link. The *latency* is a delay of all frames that slows a cluster down for
viewers.
"""

import heapq
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import count
from typing import Final, NamedTuple

from node.faults.rules import FaultRules, Rule, Transit
from node.raft.messages import Message
from node.raft.types import FOREVER, Buffer
from node.tracing.messages import NO_ROUTE, MessageTrace, State, kind_of
from node.transport.held import HELD_BYTES_MAX, HeldMessages, Label
from node.wire.messages import Relay

_OVERHEAD_BYTES: Final = 512
"""The Python objects of one waiting frame."""
_TOO_MANY: Final = "too many messages wait in the sender"


class _Frame(NamedTuple):
    message: Message
    parts: Sequence[Buffer]
    number: int = 0
    """Its number in the message trace; 0 if it has none."""
    is_delivered: bool = False
    """Whether a person has delivered it. If a fault then delays it, the hold does not catch it again."""

    @property
    def size(self) -> int:
        return sum(map(len, self.parts)) + _OVERHEAD_BYTES


class _Queued(NamedTuple):
    at_ns: int
    order: int
    frame: _Frame
    faults: set[int]
    transit: Transit
    latency_ns: int


class FaultyLinks:
    """Carries out what `FaultRules` decides. Main thread."""

    def __init__(
        self,
        rules: FaultRules,
        send: Callable[[Message, Sequence[Buffer]], bool | None],
        *,
        can_send: Callable[[Message], bool] = lambda _: True,
        is_paced: Callable[[Message], bool] = lambda _: False,
    ) -> None:
        """`send` puts the frame of a message on the wire, or returns False. `can_send` predicts that.

        For a message that `is_paced`, `send` applies the limits of the bandwidth.
        """
        self.rules = rules
        self.message_trace = MessageTrace(rules.true_ns)
        self.latency_ns = 0
        """How long every message takes, without any fault."""
        self.is_holding = False
        self.takes_all = False
        """Whether every message must pass `take`, and not only those on links with a rule."""
        self._send = send
        self._can_send = can_send
        self._is_paced = is_paced
        self._held = HeldMessages[_Frame]()
        self.queue: list[_Queued] = []
        """The frames that a fault or the latency delays, as a heap with the one that is due first on top."""
        self._queued_bytes = 0
        self._order = count()
        """Numbers the queued frames, so that those with the same due time leave in the order of their arrival."""

    @property
    def next_ns(self) -> int:
        """When `release` or `follow_hold` has something to do, on the machine's clock."""
        due = self.queue[0].at_ns if self.queue else FOREVER
        return min(due, self.rules.held_until_ns) if self.is_holding else due

    @property
    def is_used(self) -> bool:
        """Whether a message may need `take`, or still waits here."""
        return bool(self.takes_all or self.rules.links or self.rules.holds or self.queue)

    def affects(self, peer: int) -> bool:
        """Tell whether the messages to a peer must pass `take`."""
        return self.takes_all or peer in self.rules.links

    def _note_mode(self) -> None:
        """Update `takes_all`. While all messages are slow or held, the trace also notes them all."""
        self.takes_all = self.is_holding or self.latency_ns > 0
        self.message_trace.watch_always(always=self.takes_all)

    def slow_down(self, latency_ns: int) -> None:
        """Set the latency of every message.

        If it falls, shorten the wait of the queued frames too, so that new frames do not overtake them.
        """
        self.latency_ns = latency_ns
        self._note_mode()
        for place, queued in enumerate(self.queue):
            if queued.latency_ns > latency_ns:
                at_ns = queued.at_ns - queued.latency_ns + latency_ns
                self.queue[place] = queued._replace(at_ns=at_ns, latency_ns=latency_ns)
        # The due times have changed. Sorting restores the heap, because a sorted list is a valid heap.
        self.queue.sort()
        self.release()

    def replace(self, rules: Iterable[Rule]) -> None:
        """Replace the fault rules, and reschedule the queued frames without the delays of faults that have ended."""
        self.rules.replace(rules)
        for place, queued in enumerate(self.queue):
            if queued.faults:
                at_ns = self.rules.leaves_at(queued.transit) + queued.latency_ns
                self.queue[place] = queued._replace(at_ns=at_ns)
        # Sorting restores the heap after the change of the due times.
        self.queue.sort()
        self.follow_hold()

    def follow_hold(self) -> None:
        """Begin or end the hold, as the rules say.

        A new hold also takes the queued frames that wait only for the latency. When the hold ends, its frames go on
        through the other faults of their links.
        """
        if self.is_holding == self.rules.is_held():
            return
        self.is_holding = not self.is_holding
        self._note_mode()
        if self.is_holding:
            # Frames that wait only for the latency become due now, so `release` moves them into the hold.
            self.queue = sorted(
                queued if queued.faults else queued._replace(at_ns=0) for queued in self.queue
            )
        else:
            for label, frame in self._held:
                self._held.remove(label.number)
                self._route(frame, 0)
        self.release()

    def take(self, message: Message, parts: Sequence[Buffer]) -> None:
        """Hold the frame of a message during a hold. Otherwise apply the latency and the faults of its link."""
        if self.is_holding:
            self._hold(_Frame(message, parts))
        else:
            self._route(_Frame(message, parts), self.latency_ns)
        self.release()

    def release(self) -> None:
        """Send the queued frames whose time has come.

        If a hold or a cut has begun while a frame was waiting, the frame is held or dropped instead.
        """
        while self.queue and self.queue[0].at_ns <= self.rules.true_ns():
            queued = heapq.heappop(self.queue)
            frame = queued.frame
            message = frame.message
            self._queued_bytes -= frame.size
            if self.is_holding and not frame.is_delivered:
                self._hold(frame)
            elif cuts := self.rules.late_cuts(message.to, kind_of(message), queued.transit):
                self.message_trace.update(frame.number, "dropped", faults=cuts)
            else:
                self.message_trace.update(frame.number, "left")
                self._leave(frame)

    # ---- single-stepping ---------------------------------------------------------------------

    def held(self) -> list[tuple[Label, bool]]:
        """Return the held messages, and for each whether its receiver can be reached."""
        return [(label, self._can_send(frame.message)) for label, frame in self._held]

    def by_hand(self, verb: str, number: int) -> str:
        """Deliver, drop or copy a held message. Return why that is impossible, or an empty string."""
        found = self._held.get(number)
        if found is None:
            return "it is no longer held"
        label, frame = found
        if verb == "copy":
            if type(frame.message) is Relay:
                return "a client's request never arrives twice"
            if not self._held.has_room(label.size):
                return _TOO_MANY
            # Without a number, the copy is recorded as a new message, and gets a number of its own.
            self._hold(frame._replace(number=0), duplicate=True)
            return ""
        self._held.remove(number)
        if verb == "drop":
            self.message_trace.update(number, "dropped", "by hand")
        else:
            # The verb is "deliver". The frame skips the latency, but the faults of its link still apply.
            self._route(frame._replace(is_delivered=True), 0)
        return ""

    # ---- the stages --------------------------------------------------------------------------

    def _hold(self, frame: _Frame, *, duplicate: bool = False) -> None:
        """Keep a frame until a person delivers or drops it. Drop it now if too many are held."""
        if not self._held.has_room(frame.size):
            self._noted(frame, "dropped", why=_TOO_MANY)
            return
        frame = self._noted(frame, "held", self.rules.count_held(), duplicate=duplicate)
        to, kind = frame.message.to, kind_of(frame.message)
        self._held.add(Label(frame.number, to, kind, self.rules.true_ns(), frame.size), frame)

    def _route(self, frame: _Frame, latency_ns: int) -> None:
        """Apply the faults of the frame's link. Then send or queue each resulting copy, and record it in the trace.

        The rules decide the frame's `fate`. Its `leaves` has the departure time of each copy, and is empty if the frame
        is dropped. Its `bit` is the bit to flip, or None if the frame stays intact.
        """
        message = frame.message
        parts = frame.parts
        size = sum(map(len, parts))
        is_paced = self._is_paced(message)
        fate = self.rules.fate(message.to, kind_of(message), size, is_paced=is_paced)
        now = self.rules.true_ns()
        # A corrupted frame is still sent. But its receiver will reject it, so the trace shows it as dropped.
        is_lost = not fate.leaves or fate.bit is not None
        if is_lost:
            self._noted(frame, "dropped", fate.faults)
        if fate.bit is not None:
            frame = frame._replace(parts=with_flipped_bit(parts, fate.bit), number=0)
        # TCP hides a duplicate from a server. A relayed request must not arrive twice either: it may have no
        # session, and a receiver that has restarted could not recognize the copy.
        leaves = fate.leaves[:1] if type(message) is Relay else fate.leaves
        for copy, at_ns in enumerate(leaves):
            state = self._state_of(is_delayed=at_ns > now, latency_ns=latency_ns)
            # A duplicate needs a number of its own in the trace.
            own = frame._replace(number=0) if copy else frame
            if not is_lost:
                reason = _TOO_MANY if state == "dropped" else ""
                own = self._noted(own, state, fate.faults, why=reason, duplicate=copy > 0)
            if state == "left":
                if not self.is_holding:
                    self.release()  # older frames that are due must not be overtaken
                self._leave(own)
            elif state != "dropped":
                causes = fate.faults, fate.transits[copy], latency_ns
                heapq.heappush(
                    self.queue, _Queued(at_ns + latency_ns, next(self._order), own, *causes)
                )
                self._queued_bytes += own.size

    def _state_of(self, *, is_delayed: bool, latency_ns: int) -> State:
        """Decide what happens to a frame, and return its state for the trace.

        It has "left" if nothing delays it. Otherwise it is "dropped" if the queue is full, "delayed" if a fault
        delays it, and "waiting" if only the latency does.
        """
        if not is_delayed and not latency_ns:
            return "left"
        if self._queued_bytes >= HELD_BYTES_MAX:
            return "dropped"
        return "delayed" if is_delayed else "waiting"

    def _leave(self, frame: _Frame) -> None:
        if self._send(frame.message, frame.parts) is False:
            self.message_trace.update(frame.number, "lost", NO_ROUTE)

    def _noted(
        self,
        frame: _Frame,
        state: State,
        faults: Collection[int] = (),
        *,
        why: str = "",
        duplicate: bool = False,
    ) -> _Frame:
        """Record a frame's state in the message trace, and return the frame with its number in that trace.

        A frame that has a number already gets an update. Any other frame is recorded as a new message.
        """
        if frame.number:
            self.message_trace.update(frame.number, state, why, faults)
            return frame
        number = self.message_trace.sent(frame.message, state, faults, why=why, duplicate=duplicate)
        return frame._replace(number=number)


def with_flipped_bit(parts: Sequence[Buffer], bit: int) -> list[Buffer]:
    """Return a frame in which one bit is different. Bits are counted over all parts."""
    changed = list(parts)
    for number, part in enumerate(parts):
        if 0 <= bit < 8 * len(part):
            copy = bytearray(part)
            # The bit lies in this part: in byte `bit // 8`, at position `bit % 8`.
            copy[bit // 8] ^= 1 << bit % 8
            changed[number] = bytes(copy)
        # Make `bit` relative to the start of the next part. It is negative once the bit has been flipped.
        bit -= 8 * len(part)
    return changed
