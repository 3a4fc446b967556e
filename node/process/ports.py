"""The ports of the main loop to the peers, to the supervisor and to the groups. Main thread.

Each port keeps `due_ns`: the time, on the machine's clock, at which it needs the loop even without a message. Each
also tells the `Waiter` which of its sockets it has used. The port to the clients is `node.transport.forwarding`.

A port is the loop's interface to one party. A monitor is a ZeroMQ socket that reports when a connection breaks.
`ready` holds the names of the sockets that the waiter found readable. Notes are the records of the message trace.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from node.limits import APPLY_SLICE_NS, DISK_FULL_RETRY_NS, FORGET_SPREAD_NS
from node.process.clock import RealClock
from node.raft.messages import Message
from node.raft.types import FOREVER, LONG_AGO, NodeId
from node.runtime.multiraft import MultiRaft
from node.status.catch_up_meter import CatchUpMeter
from node.storage.store import WalStore
from node.system.channels import CHANNELS, PeerChannel
from node.tracing.messages import MessageTrace
from node.transport.admin import AdminChannel
from node.transport.forwarding import ForwardingChannel
from node.transport.peer_sockets import PEER_CHANNELS
from node.transport.peers import PeerTransport
from node.transport.sockets import Dialer
from node.transport.waiter import Waiter


class PeerPort:
    """Receives from the peers, reports lost peers, and keeps the connections in line with the membership."""

    def __init__(
        self,
        transport: PeerTransport,
        waiter: Waiter[str],
        node: MultiRaft,
        clients: ForwardingChannel,
        clock: RealClock,
    ) -> None:
        self.due_ns = LONG_AGO
        self.names: set[str] = set(PEER_CHANNELS)
        """The names under which the waiter reports the sockets and monitors of this port."""
        self._transport = transport
        self._sockets = transport.sockets
        self._waiter = waiter
        self._node = node
        self._clients = clients
        self._clock = clock
        self._dialers: dict[tuple[NodeId, PeerChannel], Dialer] = {}
        """The connections whose monitors the waiter knows."""
        self._monitors: dict[str, tuple[NodeId, PeerChannel]] = {}
        """The same connections, by the name of their monitor."""

    def receive(self, ready: set[str]) -> list[Message]:
        """Read the peer sockets in `ready`, and return the messages for the Raft groups.

        Broken connections are reported first. Client requests and replies that a peer relays go to the client
        channel.
        """
        if ready & self._monitors.keys():
            self._read_monitors(ready)
        messages = self._transport.receive(ready)
        # A socket that was not read to its end does not wake the waiter again, so the waiter must ask it directly.
        if self._sockets.unread:
            self._waiter.touched(self._sockets.unread)
        return self._clients.take_relayed(self._node, messages)

    def flush(self, now: int) -> None:
        """After a turn, send the delayed frames that are due, maintain the connections, and set `due_ns`.

        The connections follow changes of the membership, and those that stay broken are opened again.
        """
        sockets = self._sockets
        release_at = FOREVER
        # An injected network fault, the pacer or the emulated NIC may hold frames back.
        if self._transport.has_stages:
            # This sends the frames that are due, and returns when the next one is.
            release_at = self._transport.release()
        if self._node.detector.peers != sockets.peers:
            self._follow_members()
        # Connections were opened or closed since the last turn.
        if sockets.dialers != self._dialers:
            self._watch_monitors()
        if now >= sockets.redial_at:
            sockets.redial()
            self._waiter.touched(self._monitors)
        self.due_ns = release_at if release_at < sockets.redial_at else sockets.redial_at

    def _read_monitors(self, ready: set[str]) -> None:
        """Report each peer whose control connection broke, and then add all channels to `ready`.

        The loss of a leader makes an election timer expire at once. As for any timer, the node must first read
        every socket, because a message that waits there may make the election needless.
        """
        for name, (peer, channel) in self._monitors.items():
            if name in ready and self._transport.lost_peer(peer, channel):
                self._node.peer_lost(peer, self._clock.now_ns(), FORGET_SPREAD_NS)
                self._clients.peer_lost(peer)
                ready.update(CHANNELS)

    def _follow_members(self) -> None:
        """Connect to new members, and close the connections to nodes that are no longer members."""
        peers = self._node.detector.peers
        for name, (peer, _) in list(self._monitors.items()):
            if peer not in peers:
                self._waiter.forget(name)  # while the monitor is still open
                self.names.remove(name)
                del self._monitors[name]
        self._transport.set_peers(peers)

    def _watch_monitors(self) -> None:
        """Let the waiter watch the monitors of new connections."""
        for (peer, channel), dialer in self._sockets.dialers.items():
            name = f"monitor {peer} {channel}"
            if name not in self._monitors:
                self._waiter.add_socket(name, dialer.monitor)
                self.names.add(name)
                self._monitors[name] = peer, channel
        self._dialers = dict(self._sockets.dialers)


class AdminPort:
    """Serves the supervisor: its requests, its standing request for the status, and the notes about messages."""

    def __init__(
        self,
        channel: AdminChannel,
        mark_used: Callable[[], object],
        node: MultiRaft,
        message_trace: MessageTrace,
    ) -> None:
        self.due_ns = FOREVER
        self.channel = channel
        self._mark_used = mark_used
        self._node = node
        self._message_trace = message_trace

    def serve(self, ready: set[str], now: int) -> None:
        """Send the periodic status if it is due, and answer the waiting requests.

        The caller has received no message after `now`, so the status shows nothing that happened later.
        """
        channel = self.channel
        uses_before = channel.uses
        has_pushed = channel.push(now)
        has_answered = "admin" in ready and channel.handle_ready(now)
        # Using a socket can hide its next message from the waiter, so the waiter must be told.
        if has_pushed or has_answered:
            self._mark_used()
        if channel.uses != uses_before:
            self._node.is_in_use = True  # somebody watches, so the node must not quiesce
        self.due_ns = channel.next_ns

    def flush(self) -> None:
        """Send the supervisor the notes of the message trace that are due, and update `due_ns`.

        A note about a vote is due at once, so the supervisor has it even if the node is killed right afterwards.
        """
        # No report is scheduled, so there is nothing to send.
        if self._message_trace.next_ns == FOREVER:
            return
        if self.channel.report_notes():
            self._mark_used()
        self.due_ns = self.channel.next_ns


class Groups(Protocol):
    """Runs the turns of the groups: a `GroupsPort`, or a wrapper of it (`node.process.wrappers`)."""

    @property
    def due_ns(self) -> int:
        """When the next turn must run at the latest."""

    @property
    def expiry_ns(self) -> int:
        """From when on a turn may find an expired timer, on the machine's clock."""

    def turn(self, messages: Sequence[Message]) -> None:
        """Run one turn with the messages that have arrived."""


class GroupsPort:
    """Runs each turn at the time of Raft's clock, and tells the log what the groups need from it."""

    def __init__(
        self, node: MultiRaft, clock: RealClock, store: WalStore, catch_up: CatchUpMeter
    ) -> None:
        self.due_ns = LONG_AGO
        self.expiry_ns = LONG_AGO
        self._node = node
        self._clock = clock
        self._store = store
        self._catch_up = catch_up
        self._awaits_disk = True
        """What the store was last told: whether a group waits for a write, so that its end must wake the loop."""
        self._retry_at = 0
        """When the log may next retry its writes on a full disk, on the machine's clock."""

    def turn(self, messages: Sequence[Message]) -> None:
        """Let the groups process `messages` and their timers. Then update the log's settings and the next deadline.

        The clock is read after the messages were received. So a pause between the two can only lengthen a follower's
        promise not to vote, or make a leader's lease look older. Both are safe (docs/explanation/reads.md).
        """
        node = self._node
        clock = self._clock
        now = clock.begin_turn()
        # The catch-up meter times how a node that fell behind recovers. Until `check_at`, it need not see the turns.
        if clock.turn_began_ns < self._catch_up.check_at:
            node.turn(now, messages, APPLY_SLICE_NS)
        else:
            self._measured_turn(now, messages)
        # The log's thread wakes the loop after a write only while a group waits for that write.
        if node.syncs.is_awaited != self._awaits_disk:
            self._awaits_disk = not self._awaits_disk
            self._store.await_writes(awaited=self._awaits_disk)
        # While the disk is full, the log regularly tries again to write.
        if node.table.disk_full and clock.turn_began_ns >= self._retry_at:
            self._retry_at = clock.turn_began_ns + DISK_FULL_RETRY_NS
            self._store.log.retry()
        # Translate the deadline from Raft's clock, which includes suspensions, to the machine's clock.
        self.due_ns = node.due_at - clock.slept_ns
        self.expiry_ns = self.due_ns

    def _measured_turn(self, now: int, messages: Sequence[Message]) -> None:
        """Run a turn, and let the catch-up meter observe it.

        Before the turn, the meter checks whether the node has fallen behind. After it, the meter counts the progress
        if a catch-up is under way.
        """
        node = self._node
        self._catch_up.before_turn(node, messages, late_ns=now - node.due_at)
        node.turn(now, messages, APPLY_SLICE_NS)
        if self._catch_up.is_open:
            self._catch_up.after_turn(node)
