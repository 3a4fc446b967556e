"""Carries the messages of one guest to other guests, clients and services, and theirs to it. Main thread.

A message uses the links of the node that really sends it, whatever its `src` says. So a request that is
forwarded under a client's name does not cross a partition. As for any node, the sender applies the faults of a
link (`node.transport.faulty`). The receiver adds the latency, so without emulated hardware a message on its way survives its sender.
Between hosts, each line begins with the time of its sending, so a busy receiver does not lengthen the latency.
Waking costs a host more than a message does. So with a long constant latency, it reads its peers only at intervals.
On emulated hardware, a message also passes the NICs (`node.transport.nic`), and its time is followed by `+` and the ns
that it has spent in the sender's NIC.

A guest may answer a client whose request went to another node. Clients are therefore connected to all hosts. A
host that does not know a client's name sends the reply over all its client connections.
"""

import heapq
import random
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Final

from cluster.external.maelstrom.addresses import check_dest, check_src
from cluster.external.maelstrom.counts import (
    CLIENTS,
    DROPPED,
    PEERS,
    SERVERS,
    counts_of,
    map_counts,
)
from cluster.external.maelstrom.inference.roles import HostGuess
from cluster.external.maelstrom.streams import Stream, Streams, services_path
from cluster.external.maelstrom.wire import (
    RAFTDECK,
    Envelope,
    Head,
    MistakeError,
    decode_line,
    envelope_of,
    guest_name,
    guest_numbers,
    is_client,
)
from node.config import GUESTS_MAX, SLOW_LATENCY_MS, NodeConfig
from node.faults.rules import FaultRules
from node.raft.messages import Message
from node.raft.types import FOREVER, Buffer, GroupId, NodeId, Term
from node.status.metrics import LaneSnapshot, LinkSnapshot, TrafficSnapshot
from node.system import cluster_time
from node.system.channels import channel_path
from node.tracing.messages import EXCERPT_BYTES, NO_ROUTE, GuestMessage, excerpt
from node.transport.faulty import FaultyLinks
from node.transport.nic import EmulatedNic
from wal.common.quantities import MS

UNDER_WAY_BYTES_MAX: Final = 64 << 20
"""Messages that wait for their latency. Each counts with `_OVERHEAD_BYTES` more than its line."""
_OVERHEAD_BYTES: Final = 512
_INTERVAL_MS_MIN: Final = 20
_INTERVAL_MS_MAX: Final = 100
_BACKLOG_BYTES: Final = 64 << 10
"""After so much in one interval, a socket may have been full, and its sender may have more."""
_NAMES_MAX: Final = 10_000
"""Clients whose connection is remembered."""
_SENDERS: Final = GUESTS_MAX + 1
"""The `id` of a message, modulo this, is the node that really sent it."""
_LINKS_PER_STEP: Final = 50
"""Large clusters report their notes less often: 9 nodes every 25 ms, and 25 nodes every 300 ms."""
_NO_GROUP: Final = GroupId(0)
_NO_TERM: Final = Term(0)


def _fields(message: Envelope) -> dict[str, object]:
    """Return what `node.tracing.messages.fields_of` finds in the line of a message."""
    return {
        "src": message.src[:EXCERPT_BYTES],
        "json": excerpt(bytes(message.body)),
        "id": message.id,
    }


def _noted(line: bytes) -> tuple[str, dict[str, object]]:
    message, head = decode_line(line)
    return head.kind, _fields(message)


class Network:
    """The connections of one host."""

    def __init__(
        self, config: NodeConfig, streams: Streams, deliver: Callable[[bytes, str], None]
    ) -> None:
        """`deliver` gets each line for the guest, and its origin: "peer", "client" or "service"."""
        self.name = guest_name(config.node, len(config.voters))
        self.numbers = guest_numbers(len(config.voters))
        self.faulty = FaultyLinks(
            FaultRules(config.node, time.monotonic_ns), self._leave, can_send=self._can_send
        )
        self.faulty.slow_down(SLOW_LATENCY_MS * MS if config.slow else 0)
        self.faulty.message_trace.frequent_ns *= max(1, len(config.voters) ** 2 // _LINKS_PER_STEP)
        self.card = EmulatedNic(config.node, time.monotonic_ns)
        self.card.follow(config.hardware)
        self.counts = counts_of(map_counts(config.data_dir.parent), config.node)
        self.inferred: HostGuess | None = HostGuess(config.node)
        """The host removes it at the guest's first status."""
        self._config, self._streams, self._deliver = config, streams, deliver
        self._dropped_before = self.counts[DROPPED]
        self._ids = count(_SENDERS + config.node, _SENDERS)
        self._draws = random.Random(f"{config.seed}/{config.node}")
        self._under_way: list[tuple[int, int, int, Callable[[], object]]] = []
        self._under_way_bytes = 0
        self._peers: dict[int, Stream | None] = {}
        self._heard_ns: dict[int, int] = {}
        self._clients: list[Stream] = []
        self._named: dict[str, Stream] = {}
        self._traffic = {"data": [0, 0, 0, 0], "client": [0, 0, 0, 0]}
        """Bytes in and out, and messages in and out."""
        self._acks = 0
        self._awaited = [channel_path(config.run_dir, node, "data") for node in config.voters]
        self._supervisor = streams.connect(services_path(config.run_dir), self._from_service)
        streams.listen(channel_path(config.run_dir, config.node, "client"), self._accept_client)
        is_patient = config.latency_dist == "constant" and config.latency_ms >= _INTERVAL_MS_MIN
        self._incoming = Streams() if is_patient else streams
        self._read_ns = 0 if is_patient else FOREVER
        streams.listen(
            channel_path(config.run_dir, config.node, "data"),
            lambda fd: Stream(self._incoming, fd, self._from_peer),
        )

    @property
    def next_ns(self) -> int:
        """When `release` has something to do."""
        arrival_ns = self._under_way[0][0] if self._under_way else FOREVER
        if self.card.is_used:
            arrival_ns = min(arrival_ns, self.card.next_ns)
        return min(arrival_ns, self._read_ns, self.faulty.next_ns)

    def release(self, now: int) -> None:
        """Pass on the messages whose time has come."""
        if now >= self.faulty.next_ns:
            self.faulty.follow_hold()
            self.faulty.release()
        if now >= self._read_ns:
            self._read_peers(now)
        while self._under_way and self._under_way[0][0] <= now:
            _, _, size, arrive = heapq.heappop(self._under_way)
            self._under_way_bytes -= size
            arrive()
        if self.card.is_used:
            self.card.release()

    def _read_peers(self, now: int) -> None:
        """What is sent from now on cannot be due before the next call."""
        incoming, before = self._incoming, self._under_way_bytes
        incoming.dispatch(incoming.wait(0))
        has_more = self._under_way_bytes >= before + _BACKLOG_BYTES or any(
            stream.reader.rest for stream in incoming.open
        )
        pause_ms = 1 if has_more else min(self._config.latency_ms, _INTERVAL_MS_MAX)
        self._read_ns = now + int(pause_ms * MS)

    def peers_have_started(self) -> bool:
        """Tell whether every host has listened once. A message to one that has not would be lost."""
        while self._awaited and self._awaited[-1].exists():
            self._awaited.pop()
        return not self._awaited

    def tell_supervisor(self, kind: str, **fields: object) -> None:
        """Send a report at once, so that it survives a kill of this process."""
        if self._supervisor is not None:
            body = {"type": kind, "node": self._config.node, "unix_ms": cluster_time.unix_ms()}
            self._supervisor.send(envelope_of(self.name, RAFTDECK, body | fields).line())
            self._supervisor.flush()

    # ---- from the guest ----------------------------------------------------------------------

    def send(self, message: Envelope, head: Head) -> None:
        """Send a message of the guest. Raises `MistakeError`."""
        check_src(message, head, self.numbers)
        check_dest(message, head, self.numbers)
        src, dest = message.src, message.dest
        self.counts[CLIENTS if is_client(src) or is_client(dest) else SERVERS] += 1
        self._route(message, head)

    def _route(self, message: Envelope, head: Head) -> None:
        message.id = next(self._ids)
        line, dest = message.line(), message.dest
        if dest == self.name:
            self.note(message, head)
            self._later(len(line), partial(self._deliver, line, "peer"))
        elif (peer := self.numbers.get(dest)) is not None:
            self._to_peer(peer, message, head.kind, line)
        elif is_client(dest):
            self.note(message, head)
            self._acks += head.type != "error"
            if (card := self.card).is_used:
                distance_ns = card.hardware.client_one_way_ns(card.node)
                if not card.send(
                    dest, len(line), lambda _: self._to_client(dest, line), distance_ns
                ):
                    self.counts[DROPPED] += 1
            else:
                self._to_client(dest, line)
        else:
            self.note(message, head)
            self._later(len(line), partial(self._put, self._supervisor, line, "data"))

    def _to_peer(self, peer: int, message: Envelope, kind: str, line: bytes) -> None:
        self.counts[PEERS] |= 1 << peer
        if self.inferred is not None:
            self.inferred.sent(peer, kind, bytes(message.body))
        faulty, message_trace = self.faulty, self.faulty.message_trace
        if faulty.takes_all or peer in faulty.rules.links:
            me = NodeId(self._config.node)
            faulty.take(GuestMessage(_NO_GROUP, me, NodeId(peer), _NO_TERM, (line,), kind), (line,))
            return
        faulty.release()  # the messages of a fault that has just ended go first
        number = (
            message_trace.passed("sent", kind, peer, _fields(message))
            if message_trace.watched
            else 0
        )
        if not self._put_stamped(peer, line):
            message_trace.update(number, "lost", NO_ROUTE)

    def _put_stamped(self, peer: int, line: bytes) -> bool:
        card, stream, now = self.card, self._peer(peer), time.monotonic_ns()
        if not card.is_used or stream is None:
            return self._put(stream, line, "data", b"%d " % now)

        def leave(took_ns: int) -> None:
            if not stream.is_open or self.faulty.rules.is_cut((card.node, peer)):
                card.sent.close(stream, card.clock())
            else:
                self._put(stream, line, "data", b"%d+%d " % (time.monotonic_ns(), took_ns))

        is_queued = card.send(stream, len(line), leave, card.hardware.one_way_ns(card.node, peer))
        self.counts[DROPPED] += not is_queued
        return is_queued

    def _leave(self, message: Message, parts: Sequence[Buffer]) -> bool:
        """A message that `net corrupt` has damaged is discarded, as by the checksum of a real network."""
        assert isinstance(message, GuestMessage)
        if parts[0] is not message.parts[0]:
            return True
        return self._put_stamped(message.to, bytes(parts[0]))

    def _can_send(self, message: Message) -> bool:
        return self._peer(message.to) is not None

    def _peer(self, node: int) -> Stream | None:
        stream = self._peers.get(node)
        if stream is None or not stream.is_open:
            path = channel_path(self._config.run_dir, node, "data")
            stream = self._peers[node] = self._streams.connect(path)
        return stream

    def _to_client(self, name: str, line: bytes) -> None:
        known = self._named.get(name)
        for stream in [known] if known is not None and known.is_open else self._clients:
            if stream.is_open:
                self._put(stream, line, "client")

    def _put(self, stream: Stream | None, line: bytes, lane: str, stamp: bytes = b"") -> bool:
        if stream is None or not stream.send(stamp + line):
            self.counts[DROPPED] += 1
            return False
        traffic = self._traffic[lane]
        traffic[1] += len(line)
        traffic[3] += 1
        return True

    # ---- to the guest ------------------------------------------------------------------------

    def _accept_client(self, fd: int) -> None:
        self._clients = [stream for stream in self._clients if stream.is_open]
        self._clients.append(Stream(self._streams, fd, self._from_client))

    def _from_client(self, stream: Stream, line: bytes) -> None:
        try:
            message, head = decode_line(line)
        except MistakeError:  # a client of raftdeck's own Raft, for example
            stream.close()
            return
        self._count_in(line, "client")
        self.counts[CLIENTS] += 1
        if len(self._named) >= _NAMES_MAX:
            self._named.clear()
        self._named[message.src] = stream
        self.note(message, head)
        message.id = next(self._ids)
        if self.card.is_used:
            deliver = partial(self._deliver, message.line(), "client")
            distance_ns = self.card.hardware.client_one_way_ns(self.card.node)
            if not self.card.receive(
                message.src, len(line), lambda _: deliver(), distance_ns=distance_ns
            ):
                self.counts[DROPPED] += 1
        else:
            self._deliver(message.line(), "client")

    def _pass_card(
        self, stream: Stream, sender: int, size: int, took_ns: int, arrive: Callable[[], object]
    ) -> None:
        def passed(_: int) -> None:
            if not stream.is_open or self.faulty.rules.is_cut((sender, self.card.node)):
                self.card.received.close(stream, self.card.clock())
            else:
                arrive()

        if not self.card.is_used:  # the sender was tuned first
            arrive()
        elif not self.card.receive(stream, size, passed, took_ns=took_ns):
            self.counts[DROPPED] += 1

    def _from_peer(self, stream: Stream, stamped: bytes) -> None:
        sent_ns, line = stamped.split(b" ", 1)
        self._count_in(line, "data")
        sender = int(line[line.rindex(b":") + 1 : -1]) % _SENDERS  # `id` is the last field
        noted = (
            _noted(line) if self.faulty.message_trace.watched else None
        )  # cheaper for many at once
        arrive = partial(self._arrive, sender, line, noted)
        if b"+" in sent_ns:
            sent_ns, took_ns = sent_ns.split(b"+")
            arrive = partial(self._pass_card, stream, sender, len(line), int(took_ns), arrive)
        self._later(len(line), arrive, int(sent_ns))

    def _arrive(
        self, sender: int, line: bytes, noted: tuple[str, dict[str, object]] | None
    ) -> None:
        self._heard_ns[sender] = time.monotonic_ns()
        if (message_trace := self.faulty.message_trace).watched:
            kind, fields = noted or _noted(line)
            message_trace.passed("received", kind, sender, fields)
        if self.inferred is not None:
            self.inferred.received(sender, line)
        self._deliver(line, "peer")

    def _from_service(self, _: Stream, line: bytes) -> None:
        self._count_in(line, "data")
        message, head = decode_line(line)
        self.counts[CLIENTS if is_client(message.dest) else SERVERS] += 1
        self._later(len(line), partial(self.pass_reply, message, head))

    def pass_reply(self, message: Envelope, head: Head) -> None:
        """Pass on the reply of a service. It goes to the `src` of the request, which may be another node."""
        if message.dest == self.name:
            self.note(message, head)
            message.id = next(self._ids)
            self._deliver(message.line(), "service")
        elif message.dest in self.numbers or is_client(message.dest):
            self._route(message, head)

    def _later(self, size: int, arrive: Callable[[], object], sent_ns: int = 0) -> None:
        """Call `arrive` after the latency of one message."""
        delay_ms: float = self._config.latency_ms
        size += _OVERHEAD_BYTES
        if not delay_ms:
            arrive()
        elif self._under_way_bytes + size > UNDER_WAY_BYTES_MAX:
            self.counts[DROPPED] += 1
        else:
            if self._config.latency_dist == "uniform":
                delay_ms = self._draws.uniform(0, 2 * delay_ms)
            elif self._config.latency_dist == "exponential":
                delay_ms = self._draws.expovariate(1 / delay_ms)
            at_ns = (sent_ns or time.monotonic_ns()) + round(delay_ms * MS)
            heapq.heappush(self._under_way, (at_ns, next(self._ids), size, arrive))
            self._under_way_bytes += size

    # ---- what the supervisor sees ------------------------------------------------------------

    def note(self, message: Envelope, head: Head) -> None:
        """Record a message that uses no link between two nodes, if somebody watches."""
        if self.faulty.message_trace.watched:
            is_received = message.dest == self.name
            fields = {"from": message.src[:40]} if is_received else {"to": message.dest[:40]}
            fields["json"] = excerpt(bytes(message.body))
            self.faulty.message_trace.did(head.kind, 0, fields, routine=True)

    def _count_in(self, line: bytes, lane: str) -> None:
        traffic = self._traffic[lane]
        traffic[0] += len(line)
        traffic[2] += 1

    def traffic(self) -> TrafficSnapshot:
        """Return the traffic since the start of this process."""
        return TrafficSnapshot(
            lanes=tuple(LaneSnapshot(lane, *counts) for lane, counts in self._traffic.items()),
            dropped=self.counts[DROPPED] - self._dropped_before,
            client_requests=self._traffic["client"][2],
            acks=self._acks,
        )

    def links(self, now: int) -> tuple[LinkSnapshot, ...]:
        """Return when each peer was last heard."""
        heard = self._heard_ns
        peers = (node for node in self._config.voters if node != self._config.node)
        return tuple(LinkSnapshot(n, max(0, now - heard[n]) if n in heard else -1) for n in peers)
