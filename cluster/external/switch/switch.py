"""Passes each packet from the interface of its sender to that of its receiver.

Theory of operation. A packet on a link without a fault costs one read, one lookup and one write. All others take
the long way, through `Resets`, `Links` and, on emulated hardware, `MeteredPackets`.
A broadcast or multicast becomes a packet on each link of its sender.
Any other address is answered with an ICMP error, so nothing leads outside.

A node that is killed keeps its namespace, whose kernel resets connections and refuses new ones. A power cut must
tell the peers nothing. So from its announcement on, the node's FIN, RST and ICMP packets are dropped. When its
processes have ended, it gets a new namespace, which knows no connection and is silent until the node boots.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from socket import inet_aton
from typing import Final, Literal

from cluster.common.files.arrivals import OBSERVED_FILE, open_arrivals
from cluster.common.files.endpoints import FirstClient
from cluster.common.files.nics import SharedNics
from cluster.external.proxy.client_rules import read_client_rules
from cluster.external.switch import packets
from cluster.external.switch.counts import (
    DROPPED,
    RECEIVED,
    RECEIVED_BYTES,
    ROW,
    SENT,
    SENT_BYTES,
    Counts,
)
from cluster.external.switch.entry import CLIENTS, NEW_NET, SUBNET, address_of, set_namespace
from cluster.external.switch.links import Links, rules_of_clients
from cluster.external.switch.metered import MeteredPackets
from cluster.external.switch.packets import BYTES_MAX, IP, PROTOCOL, TARGET, WHOLE_BYTES_MAX, End
from cluster.external.switch.resets import Resets
from cluster.external.switch.wires import BROADCASTS, QUEUE_PACKETS, Wire
from node.faults.rules import Link, read_rules
from node.system.connections import tcp_connections

Power = Literal["on", "failing", "off"]
_PREFIX: Final = inet_aton(f"{SUBNET}0")[:3]
_MULTICAST: Final = range(224, 240)
_OFFLOAD_RATE_MIN: Final = 16_000_000
"""On a slower NIC, a packet of 64 KiB would hold up the other flows for more than 4 ms."""
_BURST_PACKETS: Final = 128
"""A few ms of work. Then the other nodes have their turn."""
_FLAGS: Final = IP + 20 + 13
"""Of TCP, in a packet without IP options."""


class Switch:
    """All namespaces of one cluster. Its process lives in that of the clients."""

    def __init__(self, run_dir: Path, nodes: Sequence[int], api: str) -> None:
        """Make the namespaces. `api` is what the servers speak, if it is known. Raises OSError."""
        self.wires = {node: Wire(node) for node in (*nodes, CLIENTS)}
        self._run_dir, self._api = run_dir, api
        self._nodes = {inet_aton(address_of(node)): node for node in self.wires}
        self._power: dict[int, Power] = dict.fromkeys(self.wires, "on")
        self._counts, self._first_client = Counts(run_dir), FirstClient(run_dir)
        self._arrivals = open_arrivals(run_dir)
        self.links = Links(
            self.wires, time.monotonic_ns, strike=self._counts.strike, drop=self._count_drop
        )
        self.cards = SharedNics(run_dir)
        self.metered = MeteredPackets(self.cards)
        self._resets = Resets(strike=self._counts.strike, deliver=self._deliver)
        self._clear: dict[int, dict[bytes, tuple[int, int]]] = {node: {} for node in self.wires}
        """By sender and address, for the links without a fault: the receiver's descriptor and row of counts."""
        self.read_rules()

    def read_rules(self) -> None:
        """Apply the rules and the hardware in the run directory. Raises OSError."""
        of_clients = [x for x in read_client_rules(self._run_dir) if x.api in ("", self._api)]
        rules = [*read_rules(self._run_dir), *rules_of_clients(of_clients)]
        self._counts.expect({x.fault for x in rules} | {x.fault for x in of_clients})
        self.links.replace(rules)
        self.cards.follow()
        self.metered.discard(self.links.is_cut)
        self.deliver_due()  # before any new packet can overtake
        self._resets.replace(of_clients, _connections)
        self._route()
        pass_on = self.reader(CLIENTS)
        for _ in range(QUEUE_PACKETS):  # a reset has no duration, so it must be complete now
            if self._resets.is_under_way:
                pass_on()

    def set_power(self, node: int, power: Power) -> None:
        """Change the power of a node. "off" replaces its `Wire`. Raises OSError."""
        self._power[node] = power
        if power == "off":
            self.metered.discard(lambda link: link[0] == node)
            old, self.wires[node] = self.wires[node], Wire(node)
            set_namespace(self.wires[CLIENTS].namespace, NEW_NET)
            threading.Thread(target=old.close, daemon=True).start()
        self._route()

    def _route(self) -> None:
        for sender, clear in self._clear.items():
            clear.clear()
            for address, receiver in self._nodes.items():
                link = sender, receiver
                has_power = self._power[sender] == "on" and self._power[receiver] != "off"
                is_slow = self.links.has_fault(link) or self.cards.hardware is not None
                if has_power and not (is_slow or self._resets.concerns(link)):
                    clear[address] = self.wires[receiver].tun, ROW * receiver
            has_fault = any(self.links.has_fault((sender, other)) for other in self.wires)
            ways = (self.cards.way(sender, other) for other in self.wires)
            is_narrow = any(way and 0 < way.rate < _OFFLOAD_RATE_MIN for way in ways)
            self.wires[sender].offload(is_on=not (has_fault or is_narrow))

    def reader(self, node: int) -> Callable[[], None]:
        """Return what passes on one packet of a node's present `Wire`. Nearly all of the switch's time is spent there."""
        tun, clear, numbers = self.wires[node].tun, self._clear[node], self._counts.numbers
        sent, sent_bytes, read, write = (
            ROW * node + SENT,
            ROW * node + SENT_BYTES,
            os.read,
            os.write,
        )

        def pass_on() -> None:
            try:
                packet = read(tun, BYTES_MAX)
            except BlockingIOError:  # the wire is new, and has the descriptor of an old one
                return
            way = clear.get(packet[TARGET])
            if way is None or packet[IP] != 0x45:
                self._inspect_burst(node, tun, packet)
                return
            size = len(packet)
            count = 1 if size <= WHOLE_BYTES_MAX else packets.count_of(packet)
            numbers[sent] += count
            numbers[sent_bytes] += size - IP
            if node == CLIENTS:
                self._note_client(packet)
                self._note_arrival(way[1] // ROW, packet)
            try:
                write(way[0], packet)
            except OSError:  # the kernel has no memory for it, or the interface is down
                self._count_drop(node)
                return
            numbers[way[1] + RECEIVED] += count
            numbers[way[1] + RECEIVED_BYTES] += size - IP

        return pass_on

    def _note_client(self, packet: bytes) -> None:
        if packet[PROTOCOL] != packets.TCP or packet[_FLAGS : _FLAGS + 1] == bytes([packets.SYN]):
            self._first_client.announce()
            # A dead node gets no payload, so only this shows that a user's program has tried it.
            if (self._run_dir / OBSERVED_FILE).exists():
                self._arrivals[self._nodes[packet[TARGET]]] = time.monotonic_ns()

    def _note_arrival(self, node: int, packet: bytes) -> None:
        if packets.has_payload(packet):
            self._arrivals[node] = time.monotonic_ns()

    def _inspect_burst(self, sender: int, tun: int, first: bytes) -> None:
        """Also take the packets behind the first. In the kernel's queue, they would be late without a sign."""
        self._inspect(sender, first)
        with contextlib.suppress(BlockingIOError):
            for _ in range(_BURST_PACKETS):
                self._inspect(sender, os.read(tun, BYTES_MAX))

    def _inspect(self, sender: int, packet: bytes) -> None:
        power = self._power[sender]
        if power == "off" or not packets.is_traffic(packet):
            return
        if power == "failing" and packets.tells_of_an_end(packet):
            return
        self._counts.numbers[ROW * sender + SENT] += packets.count_of(packet)
        self._counts.numbers[ROW * sender + SENT_BYTES] += len(packet) - IP
        target = packet[TARGET]
        if target in self._nodes:
            if sender == CLIENTS:
                self._note_client(packet)
            self._send((sender, self._nodes[target]), packet)
        elif target in BROADCASTS or target[0] in _MULTICAST:
            for receiver in self.wires:
                if receiver != sender:
                    self._send((sender, receiver), packet)
        else:
            code = packets.NO_HOST if target.startswith(_PREFIX) else packets.NO_NETWORK
            if answer := packets.unreachable(packet, code):
                self._deliver(sender, answer)

    def _send(self, link: Link, packet: bytes) -> None:
        is_on = self._power[link[1]] != "off"
        if is_on and self._resets.concerns(link) and self._resets.stops(link, packet):
            self._count_drop(link[0])
        elif self.links.has_fault(link):
            self.links.send(link, packet)
        elif not self._transmit(link, packet):
            self._count_drop(link[0])

    def deliver_due(self) -> None:
        """Deliver the packets that faults and NICs have let go."""
        for link, packet in self.links.due():
            if not self._transmit(link, packet):
                self._count_drop(link[0])
        for (sender, receiver), packet in self.metered.due(time.monotonic_ns()):
            if not self._deliver(receiver, packet):
                self._count_drop(sender)

    def _transmit(self, link: Link, packet: bytes) -> bool:
        if link[0] == CLIENTS and self._power[link[1]] != "off":
            self._note_arrival(link[1], packet)
        if self.cards.hardware is None:
            return self._deliver(link[1], packet)
        return self.metered.send(link, packet, time.monotonic_ns())

    def _deliver(self, receiver: int, packet: bytes) -> bool:
        if self._power[receiver] != "off":
            with contextlib.suppress(OSError):  # no memory, or the interface is down
                os.write(self.wires[receiver].tun, packet)
                self._counts.numbers[ROW * receiver + RECEIVED] += packets.count_of(packet)
                self._counts.numbers[ROW * receiver + RECEIVED_BYTES] += len(packet) - IP
                return True
        return False

    def _count_drop(self, sender: int) -> None:
        self._counts.numbers[ROW * sender + DROPPED] += 1


def _connections() -> list[tuple[End, End]]:
    return [
        ((x.local_address[-4:], x.local_port), (x.remote_address[-4:], x.remote_port))
        for x in tcp_connections("established")
    ]
