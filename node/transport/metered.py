"""Takes the frames between nodes through their emulated NICs (`node.transport.nic`).

    frame     its own channel    an empty part, a stamp, the parts of the frame
    notice    control channel    an empty part, a stamp of the type 255, and n times: u8 message type · u64 group
    stamp     21 bytes        u32 sender · u8 message type (0: not bulk) · u64 group · u64 ns in the sender's NIC

Each channel to a peer is a connection with a fair share of the NIC. So heartbeats pass without a pacer, and frames stay
whole. But a node repeats a message unless it knows that the message is still crossing, as real packets would show.
So the end at which a frame waits tells the other end, in a *notice* that costs no emulated time.

A *bulk* message, such as an Append or a part of a snapshot, may be large and has a frame of its own. A *flow* is the
bulk messages of one type and group, to or from one peer. A frame is *late* once it has queued in the NIC for
`QUEUE_NS`, and its flow then counts as *slow*, or *crossing*. The *stamp* is the header that the sending end adds.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple

from node.faults.rules import FaultRules
from node.hardware.wires import SharedWire
from node.ports import Flow, Unsent
from node.raft.messages import Append, Message
from node.raft.types import Buffer, NodeId
from node.system.channels import PeerChannel
from node.transport.nic import Delivery, EmulatedNic
from node.transport.pacer import QUEUE_NS, SILENCE_NS
from node.wire.codec import WireError
from node.wire.messages import MESSAGE_TYPES, Bulk
from wal.common.quantities import MS

STAMP: Final = Struct("<IBQQ")
_FLOW: Final = Struct("<BQ")
_NOTICE: Final = 255
_NOTICE_NS: Final = 100 * MS
_FLOWS_MAX: Final = 65_536
"""Appends and snapshots of 2,048 groups, with 16 peers."""
_NUMBERS: Final[dict[type[Message], int]] = {
    kind: n for n, kind in MESSAGE_TYPES.items() if issubclass(kind, Bulk)
}
_NAMES: Final = {number: kind.__name__ for kind, number in _NUMBERS.items()}
assert 0 not in _NAMES


class _Key(NamedTuple):
    """One flow to or from a peer. `kind` is the number of a bulk message type, or 0 for all other frames."""

    peer: NodeId
    kind: int = 0
    group: int = 0


@dataclass(slots=True)
class _Frame:
    """A frame in the NIC, which calls it when its last byte has passed."""

    key: _Key
    channel: PeerChannel
    parts: Sequence[Buffer]
    deliver: Callable[[_Frame, int], None]
    size: int = 0

    def __call__(self, took_ns: int) -> None:
        self.deliver(self, took_ns)


class MeteredLinks:
    """Both ends of the links of one node. Main thread."""

    def __init__(
        self,
        nic: EmulatedNic,
        rules: FaultRules,
        send: Callable[[PeerChannel, NodeId, Sequence[Buffer]], object],
    ) -> None:
        """`send` puts a frame on a socket, if there is one for that peer."""
        self.arrived: deque[tuple[Sequence[Buffer], PeerChannel]] = deque()
        """The frames that have passed the NIC. The caller removes them."""
        self._nic = nic
        self._rules = rules
        self._send = send
        self._waiting: dict[_Key, deque[int]] = {}
        """For each flow, the time at which each of its frames in the NIC becomes late, oldest frame first."""
        self._slow_until: dict[_Key, int] = {}
        """For each flow that was found slow, here or by the peer, until when it counts as slow."""
        self._terms: dict[int, int] = {}
        """For each group, the highest term of the Appends that this node has sent."""
        self._notice_ns = 0
        """When the next notices to the peers are due."""

    def release(self) -> int:
        """Deliver the messages that have passed the NIC, including those of clients. Return when to call this again.

        While bulk frames wait, also do two things every `_NOTICE_NS`: drop the frames whose link a fault has cut, and
        tell the peers which of their flows are slow.
        """
        self._nic.release()
        if not self._waiting:
            return self._nic.next_ns
        if (now := self._nic.clock()) >= self._notice_ns:
            self._notice_ns = now + _NOTICE_NS
            if self._rules.has_faults:
                self._discard(self._nic.sent, self._is_cut_to)
                self._discard(self._nic.received, self._is_cut_from)
            self._send_notices(now)
        return min(self._nic.next_ns, self._notice_ns)

    def is_crossing(self, peer: int, flow: Flow) -> bool:
        """Tell whether a flow to or from a peer is slow but still moving, so that its messages need not be repeated.

        That is so if its oldest frame in our NIC is late, or if it was recently found slow at either end. The latency
        of a long distance does not count, or steady traffic would suppress all timeouts.
        """
        # A `Flow` is a pair of a message type and a group.
        key = _Key(NodeId(peer), _NUMBERS.get(flow[0], 0), flow[1])
        now = self._nic.clock()
        late_from = self._waiting.get(key)
        has_late_frame = late_from is not None and late_from[0] < now
        return has_late_frame or now < self._slow_until.get(key, 0)

    def crossing_appends(self, peer: int) -> set[int]:
        """Return the groups whose Appends to a peer are slow, but move."""
        now = self._nic.clock()
        return {
            key.group
            for key, until in self._slow_until.items()
            if key.peer == peer and key.kind == _NUMBERS[Append] and now < until
        }

    def add_unsent(self, unsent: Unsent) -> None:
        """Add to `unsent` the full size of each bulk frame that still waits to pass our NIC, by peer and flow."""
        for transfer in self._nic.sent.queued():
            frame = transfer.content
            if type(frame) is _Frame and frame.key.kind:
                key = frame.key
                unsent.sizes[key.peer, (MESSAGE_TYPES[key.kind], key.group)] += frame.size

    def forget(self, peer: NodeId) -> None:
        """Drop what waits on the way to or from a peer whose connection has ended."""
        for wire in (self._nic.sent, self._nic.received):
            self._discard(wire, lambda key: key.peer == peer)

    def send(
        self, channel: PeerChannel, peer: NodeId, parts: Sequence[Buffer], message: Message | None
    ) -> bool:
        """Queue a frame in our NIC. Return False if the NIC is full and drops it.

        `message` is the frame's content if that is one whole message. It tells to which flow the frame belongs.
        """
        nic = self._nic
        key = _Key(peer)
        if isinstance(message, Bulk):
            key = _Key(peer, _NUMBERS[type(message)], message.group)
            if type(message) is Append:
                self._follow_term(message)
        frame = _Frame(key, channel, parts, self._leave, sum(map(len, parts)))
        distance_ns = nic.hardware.one_way_ns(nic.node, peer)
        # The time for the distance is expected, so only the wait beyond it can make the frame late.
        if is_queued := nic.send((peer, channel), frame.size, frame, distance_ns):
            self._begin(key, nic.clock() + distance_ns)
        return is_queued

    def receive(self, channel: PeerChannel, stamped: Sequence[Buffer]) -> None:
        """Take what a peer's NIC has sent: a notice, or a stamped frame. Raises `WireError`.

        A notice marks the flows that it lists as slow. A frame goes through our NIC, and then appears in `arrived`.
        """
        # Part 0 is the empty marker, part 1 the stamp, and the rest is the content.
        peer, kind, group, took_ns = STAMP.unpack(stamped[1])
        parts = stamped[2:]
        now = self._nic.clock()
        if kind == _NOTICE:
            if len(parts) != 1 or len(parts[0]) % _FLOW.size:
                raise WireError("notice: it is not a list of flows")
            for flow in _FLOW.iter_unpack(parts[0][: _FLOWS_MAX * _FLOW.size]):
                self._note_slow(_Key(peer, *flow), now)
        elif not self._nic.is_used:  # the sender emulates a NIC, but this node does not
            self.arrived.append((parts, channel))
        else:
            frame = _Frame(_Key(peer, kind, group), channel, parts, self._arrive)
            self._begin(frame.key, now)
            if not self._nic.receive((peer, channel), sum(map(len, parts)), frame, took_ns=took_ns):
                self._cancel(frame.key)  # the NIC is full and has dropped the frame

    def _follow_term(self, append: Append) -> None:
        """If an Append begins a new term, drop its group's older Appends from the NIC. Receivers would refuse them."""
        if self._terms.setdefault(append.group, append.term) < append.term:
            self._terms[append.group] = append.term
            # `key[1:]` is the message type and the group, so this matches the Appends to every peer.
            self._discard(self._nic.sent, lambda key: key[1:] == (_NUMBERS[Append], append.group))

    def _discard(self, wire: SharedWire[Delivery], matches: Callable[[_Key], bool]) -> None:
        """Drop the matching frames from one direction of the NIC."""
        now = self._nic.clock()
        for transfer in wire.discard(lambda x: isinstance(x, _Frame) and matches(x.key), now):
            assert isinstance(transfer.content, _Frame)
            self._end(transfer.content.key)

    def _leave(self, frame: _Frame, took_ns: int) -> None:
        """Stamp and send a frame that has passed our NIC, unless its link was cut meanwhile."""
        peer, kind, group = frame.key
        self._end(frame.key)
        if self._rules.has_faults and self._is_cut_to(frame.key):
            return
        stamp = STAMP.pack(self._nic.node, kind, group, took_ns)
        # The empty first part tells the receiver that a header, here the stamp, comes before the frame's own parts.
        self._send(frame.channel, peer, [b"", stamp, *frame.parts])

    def _arrive(self, frame: _Frame, _took_ns: int) -> None:
        """Accept a received frame that has passed our NIC, unless its link was cut meanwhile."""
        self._end(frame.key)
        if not (self._rules.has_faults and self._is_cut_from(frame.key)):
            self.arrived.append((frame.parts, frame.channel))

    def _is_cut_to(self, key: _Key) -> bool:
        return self._rules.is_cut((self._nic.node, key.peer), _NAMES.get(key.kind, ""))

    def _is_cut_from(self, key: _Key) -> bool:
        return self._rules.is_cut((key.peer, self._nic.node), _NAMES.get(key.kind, ""))

    def _begin(self, key: _Key, expected_ns: int) -> None:
        """Record that a frame enters the NIC, if it is a bulk frame. It becomes late `QUEUE_NS` after `expected_ns`."""
        if key.kind:
            self._waiting.setdefault(key, deque()).append(expected_ns + QUEUE_NS)

    def _end(self, key: _Key) -> None:
        """Note that the oldest bulk frame of a flow has left the NIC. If it was late, the flow is slow."""
        if key.kind:
            now = self._nic.clock()
            if self._waiting[key].popleft() < now:
                self._note_slow(key, now)
            if not self._waiting[key]:
                del self._waiting[key]

    def _cancel(self, key: _Key) -> None:
        """Undo the latest `_begin` of a flow."""
        if key.kind:
            self._waiting[key].pop()
            if not self._waiting[key]:
                del self._waiting[key]

    def _note_slow(self, key: _Key, now: int) -> None:
        """Mark a flow as slow, for long enough that the next notice can arrive and renew the mark."""
        # Expired marks are never removed one by one, so this bounds their number.
        if len(self._slow_until) >= _FLOWS_MAX:
            self._slow_until.clear()
        distance_ns = self._nic.hardware.one_way_ns(self._nic.node, key.peer)
        # The next notice leaves after `_NOTICE_NS`, and travels for `distance_ns`. `SILENCE_NS` is the margin.
        self._slow_until[key] = now + _NOTICE_NS + SILENCE_NS + distance_ns

    def _send_notices(self, now: int) -> None:
        """Tell each peer which of its flows have a late frame in our NIC, so that it does not repeat them."""
        slow: dict[NodeId, list[bytes]] = {}
        for key, late_ns in self._waiting.items():
            # The first element belongs to the flow's oldest frame, and is the time from which that frame is late.
            if late_ns[0] < now:
                self._note_slow(key, now)
                slow.setdefault(key.peer, []).append(_FLOW.pack(key.kind, key.group))
        stamp = STAMP.pack(self._nic.node, _NOTICE, 0, 0)
        for peer, flows in slow.items():
            if not self._is_cut_to(_Key(peer)):
                self._send("control", peer, [b"", stamp, b"".join(flows)])
