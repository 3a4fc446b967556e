"""`client cut` and `client reset` for the clients inside the network: they break connections, as at a listener. No I/O.

A host accepts a reset only with the exact sequence number (RFC 5961), and the switch tracks no connection. So it
sends a SYN into each connection that must break. The client's kernel answers with an ACK, which has the numbers of
both sides.
"""

from collections.abc import Callable, Iterable
from socket import inet_aton

from cluster.external.proxy.client_rules import ClientRule
from cluster.external.switch import packets
from cluster.external.switch.entry import CLIENTS, address_of
from cluster.external.switch.packets import ACK, FIN, RST, SYN, End, Segment
from node.faults.rules import Link


class Resets:
    """`strike` gets the fault that has hit a packet, and `deliver` a node with a packet for it."""

    def __init__(
        self, *, strike: Callable[[int], None], deliver: Callable[[int, bytes], object]
    ) -> None:
        self._strike, self._deliver = strike, deliver
        self._rules: list[ClientRule] = []
        self._doomed: dict[tuple[End, End], int] = {}
        """By the ends of a connection, the client's first: the `client reset` that waits for its next packet."""

    @property
    def is_under_way(self) -> bool:
        """Whether the clients' kernel still owes an answer."""
        return bool(self._doomed)

    def concerns(self, link: Link) -> bool:
        """Tell whether `stops` must see the packets of a link."""
        return CLIENTS in link and any(max(link) in rule.nodes for rule in self._rules)

    def replace(
        self, rules: Iterable[ClientRule], connections: Callable[[], list[tuple[End, End]]]
    ) -> None:
        """Take new rules. `connections` lists the open ones of the clients, with the client's end first."""
        known, self._rules = self._rules, [x for x in rules if x.effect in ("cut", "reset")]
        standing = {rule.fault for rule in self._rules}
        self._doomed = {ends: fault for ends, fault in self._doomed.items() if fault in standing}
        for rule in self._rules:
            if rule not in known and not rule.only:
                addresses = {inet_aton(address_of(node)) for node in rule.nodes}
                for client, server in connections():
                    if server[0] in addresses:
                        self._doomed[client, server] = rule.fault
                        self._deliver(CLIENTS, packets.tcp_packet(server, client, SYN))

    def stops(self, link: Link, packet: bytes) -> bool:
        """Tell whether a packet ends here. Its connection is then reset."""
        sender, receiver = link
        segment = packets.segment_of(packet)
        if segment is not None and segment.flags & RST:
            return False
        way = "requests" if sender == CLIENTS else "replies"
        has_data = segment is None or segment.size > 0
        faults = {
            rule.fault
            for rule in self._rules
            if rule.effect == "cut"
            and max(link) in rule.nodes
            and (not rule.only or (rule.only == way and has_data))
        }
        if segment is not None:
            ends = segment[:2] if sender == CLIENTS else (segment.target, segment.source)
            faults |= {self._doomed.pop(ends, 0)} - {0}
            if faults:
                self._reset(sender, receiver, segment)
        if segment is None or has_data or not segment.flags & FIN:  # a goodbye proves nothing
            for fault in faults:
                self._strike(fault)
        return bool(faults)

    def _reset(self, sender: int, receiver: int, segment: Segment) -> None:
        self._deliver(sender, packets.reset_of_sender(segment))
        if segment.flags & ACK:
            self._deliver(receiver, packets.tcp_packet(*segment[:2], RST, segment.seq))
