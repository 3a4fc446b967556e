"""Reads and builds IPv4 packets as a TAP device has them. No I/O.

    0                10         24                                          44 (without options)
    | virtio_net_hdr | Ethernet | IPv4: … protocol 33, source 36, target 40 | TCP, UDP or ICMP …

The first ten bytes tell the receiving kernel of offloaded work. They are zero if there is none.
"""

import struct
from socket import inet_aton
from typing import Final, NamedTuple

from cluster.external.switch.wires import MTU, ROUTER, mac_of

_ETHERNET: Final = 10
_IPV4: Final = b"\x08\x00"
IP: Final = _ETHERNET + 14
PROTOCOL: Final = IP + 9
SOURCE: Final = slice(IP + 12, IP + 16)
TARGET: Final = slice(IP + 16, IP + 20)
BYTES_MAX: Final = IP + (1 << 16)
WHOLE_BYTES_MAX: Final = IP + MTU
"""A longer packet stands for several."""
ICMP, IGMP, TCP = 1, 2, 6
FIN, SYN, RST, ACK = 0x01, 0x02, 0x04, 0x10
NO_NETWORK, NO_HOST, NO_PORT = 0, 1, 3
"""The codes of ICMP's "destination unreachable"."""
_UNREACHABLE, _ECHO = 3, 8
_TCP: Final = struct.Struct("!HHIIBB")

End = tuple[bytes, int]
"""An address and a port."""


class Segment(NamedTuple):
    """What a packet of TCP says. `size` is that of its data."""

    source: End
    target: End
    seq: int
    ack: int
    flags: int
    size: int


def is_traffic(packet: bytes) -> bool:
    """Tell whether a packet is IPv4, and more than the kernel's own report of its multicast groups."""
    return len(packet) >= IP + 20 and packet[IP] >> 4 == 4 and packet[PROTOCOL] != IGMP


def count_of(packet: bytes) -> int:
    """Return how many packets a cable would carry for this one."""
    if len(packet) <= WHOLE_BYTES_MAX or (segment := segment_of(packet)) is None:
        return 1
    size: int = struct.unpack_from("=H", packet, 4)[0]
    return -(-segment.size // size) if size else 1


def segment_of(packet: bytes) -> Segment | None:
    """Read a packet of TCP; None for any other."""
    at = _payload_at(packet)
    if packet[PROTOCOL] != TCP or _is_later_fragment(packet) or len(packet) < at + 20:
        return None
    source, target, seq, ack, words, flags = _TCP.unpack_from(packet, at)
    size = len(packet) - at - 4 * (words >> 4)
    return Segment((packet[SOURCE], source), (packet[TARGET], target), seq, ack, flags, size)


def has_payload(packet: bytes) -> bool:
    """Tell whether a packet has bytes of a program, unlike a handshake, an acknowledgement or ICMP."""
    if packet[PROTOCOL] != TCP:
        return packet[PROTOCOL] != ICMP
    at = _payload_at(packet)
    return len(packet) > at + 20 and len(packet) > at + 4 * (packet[at + 12] >> 4)


def tells_of_an_end(packet: bytes) -> bool:
    """Tell whether a kernel could send this packet because a process has ended."""
    segment = segment_of(packet)
    return packet[PROTOCOL] == ICMP or bool(segment and segment.flags & (FIN | RST))


def flipped(packet: bytes, bit: int) -> bytes:
    """Flip a bit, counted from the IP header. The receiver's checksums find it, as after a bad cable."""
    changed = bytearray(packet)
    changed[IP + bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def tcp_packet(source: End, target: End, flags: int, seq: int = 0, ack: int = 0) -> bytes:
    """Build a segment without data."""
    header = _TCP.pack(source[1], target[1], seq, ack, 5 << 4, flags) + bytes(6)
    checksum = _checksum(source[0] + target[0] + struct.pack("!HH", TCP, len(header)) + header)
    return _ip_packet(source[0], target[0], TCP, header[:16] + checksum + header[18:])


def reset_of_sender(segment: Segment) -> bytes:
    """Build the answer of a host that does not know the connection (RFC 9293, 3.10.7.1)."""
    if segment.flags & ACK:
        return tcp_packet(segment.target, segment.source, RST, segment.ack)
    after = (segment.seq + segment.size + bool(segment.flags & SYN)) % (1 << 32)
    return tcp_packet(segment.target, segment.source, RST | ACK, 0, after)


def unreachable(packet: bytes, code: int) -> bytes | None:
    """Build a router's answer to a packet; None if it must not answer (RFC 1122, 3.2.2)."""
    at = _payload_at(packet)
    if _is_later_fragment(packet) or (
        packet[PROTOCOL] == ICMP and packet[at : at + 1] != bytes([_ECHO])
    ):
        return None
    kind, rest = bytes([_UNREACHABLE, code]), bytes(4) + packet[IP : at + 8]
    message = kind + _checksum(kind + rest) + rest
    return _ip_packet(inet_aton(ROUTER), packet[SOURCE], ICMP, message)


def _payload_at(packet: bytes) -> int:
    return IP + 4 * (packet[IP] & 15)


def _is_later_fragment(packet: bytes) -> bool:
    return bool(packet[IP + 6] & 0x1F or packet[IP + 7])


def _ip_packet(source: bytes, target: bytes, protocol: int, payload: bytes) -> bytes:
    first, addresses = (
        struct.pack("!BxH4xBB", 0x45, 20 + len(payload), 64, protocol),
        source + target,
    )
    frame = bytes(_ETHERNET) + mac_of(target) + mac_of(source) + _IPV4
    return frame + first + _checksum(first + addresses) + addresses + payload


def _checksum(covered: bytes) -> bytes:
    """RFC 1071: the sum of 16-bit words with their carries is the remainder of a division by 0xFFFF."""
    return (-int.from_bytes(covered + bytes(len(covered) % 2)) % 0xFFFF).to_bytes(2)
