"""Measures the round trip to each peer, without messages of its own. Pure; times are in ns.

A heartbeat, or a beat that asks for an answer, starts the measurement, and the next answer from that peer ends it.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from node.raft.messages import Heartbeat, Message
from node.raft.types import LONG_AGO, NodeId
from node.wire.messages import NodeBeat


class _RoundTrip(NamedTuple):
    ended_at: int
    took_ns: int


class RoundTrips:
    """The open measurement and the latest result for each peer of a node."""

    def __init__(self) -> None:
        self._asked_at: dict[NodeId, int] = {}
        """For each peer with an open measurement, when we sent the message that it must answer."""
        self._latest: dict[NodeId, _RoundTrip] = {}
        self._latency_ns = 0
        """The delay that slow motion adds to every message."""
        self._distance_ns: Callable[[NodeId], int] | None = None
        """Returns the emulated one-way time to a peer; None without regions."""

    def expect_latency(self, latency_ns: int) -> None:
        """Note how long every message takes at the slow pace."""
        self._latency_ns = latency_ns

    def expect_distances(self, distance_ns: Callable[[NodeId], int] | None) -> None:
        """Take a function that returns the emulated one-way time to a peer; None: there are no regions."""
        self._distance_ns = distance_ns

    def emulated_ns(self, peer: NodeId) -> int:
        """Return what the emulated distance to a peer adds to each round trip."""
        return 2 * self._distance_ns(peer) if self._distance_ns else 0

    def note_questions(self, messages: Iterable[Message], now: int, timeout_ns: int) -> None:
        """Start a measurement for each outgoing message that wants an answer, unless a recent one is still open."""
        for message in messages:
            is_question = type(message) is Heartbeat or (type(message) is NodeBeat and message.ack)
            if is_question and now - self._asked_at.get(message.to, LONG_AGO) > timeout_ns:
                self._asked_at[message.to] = now

    def note_answer(self, message: Message, now: int) -> None:
        """End the open measurement with a heartbeat reply or a beat, if that can be the answer to it."""
        peer = message.sender
        is_question = type(message) is NodeBeat and message.ack
        if is_question or peer not in self._asked_at:
            return
        took_ns = now - self._asked_at[peer]
        # An answer that is faster than the emulated network belongs to an earlier question.
        if took_ns >= 2 * self._latency_ns + self.emulated_ns(peer):
            del self._asked_at[peer]
            self._latest[peer] = _RoundTrip(now, took_ns)

    def cancel(self, peer: NodeId) -> None:
        """Drop the open measurement of a peer that was silent for so long that it may have missed the question."""
        self._asked_at.pop(peer, None)

    def latest_ns(self, peer: NodeId, since: int) -> int | None:
        """Return the latest round trip to a peer, including the peer's turn; None if it ended before `since`."""
        latest = self._latest.get(peer)
        return latest.took_ns if latest is not None and latest.ended_at >= since else None
