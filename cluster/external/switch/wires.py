"""Makes network namespaces whose only interface leads to this process. It needs neither root nor `ip`.

The interface is a TAP device with an MTU of 1,500 bytes. While a node's links have no fault, its kernel may hand
over up to 64 KiB of TCP at once and leave out checksums, as with a NIC that offloads this work. Under a
fault or on a slow emulated NIC, the kernel cuts and sums the packets itself, so they are single packets.

A TUN device would need no Ethernet, but it is point-to-point, and libraries for discovery skip it as they skip a VPN.
Each kernel knows the hardware addresses of the others from the start, so no ARP delays a packet or outlasts a cut.
`/sys/class/net` still lists the interfaces of the machine.
"""

import ctypes
import fcntl
import os
import socket
import struct
from typing import Final

from cluster.external.switch.entry import SUBNET, address_of
from node.config import NODES_MAX
from node.system.namespaces import new_network, try_network_setting

MTU: Final = 1_500
ROUTER: Final = f"{SUBNET}254"
"""The sender of the switch's own ICMP errors."""
BROADCASTS: Final = socket.inet_aton(f"{SUBNET}255"), b"\xff" * 4
QUEUE_PACKETS: Final = 2_000
"""What the kernel keeps for a switch that is behind. Beyond this, it drops."""
_INTERFACE: Final = b"eth0"
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_TAP_WITH_VNET_HEADER: Final = 0x0002 | 0x1000 | 0x4000
_CHECKSUMS_AND_TSO: Final = 0x01 | 0x02
_ADD_ROUTE, _SET_FLAGS, _SET_ADDRESS, _SET_MASK = 0x890B, 0x8914, 0x8916, 0x891C
_NETLINK, _SET_LINK, _REQUEST_WITH_ACK, _MTU, _QUEUE = 16, 19, 0x05, 4, 13
_SET_MAC, _ADD_NEIGHBOUR, _ETHERNET, _PERMANENT = 0x8924, 0x8955, 1, 0x06
_UP, _NO_ARP, _MULTICAST = 0x41, 0x80, 0x1000
_SETTINGS: Final = {
    "ipv4/ip_unprivileged_port_start": "0",  # a default port may be 53 or 80
    "ipv6/conf/eth0/disable_ipv6": "1",
}
"""They belong to the new namespace."""
_CONGESTION_CONTROLS: Final = "reno", "cubic"
"""The last one that the kernel allows. A namespace would inherit the host's, and BBR believes in an old round trip
for 10 s: after a new delay, it shrinks its window to a few packets."""


class Wire:
    """A namespace, and our end of its interface."""

    __slots__ = ("_offloads", "namespace", "node", "tun")

    def __init__(self, node: int) -> None:
        """Make the namespace of a node or of the clients, and stay in it. Raises OSError."""
        self.node, self._offloads = node, False
        self.namespace = new_network()
        self.tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(self.tun, _TUNSETIFF, struct.pack("16sH22x", _INTERFACE, _TAP_WITH_VNET_HEADER))
        for name, value in _SETTINGS.items():
            try_network_setting(name, value)
        for name in _CONGESTION_CONTROLS:
            try_network_setting("ipv4/tcp_congestion_control", name)
        _configure(address_of(node))

    def offload(self, *, is_on: bool) -> None:
        """Allow large packets without checksums, or demand those that a cable would carry."""
        if is_on != self._offloads:
            fcntl.ioctl(self.tun, _TUNSETOFFLOAD, _CHECKSUMS_AND_TSO if is_on else 0)
            self._offloads = is_on

    def close(self) -> None:
        """Remove the interface. The kernel needs tens of milliseconds for it."""
        os.close(self.tun)
        os.close(self.namespace)


def mac_of(address: bytes) -> bytes:
    """Return the hardware address behind an IPv4 address. Each node has its own, because servers make ids from it."""
    return b"\xff" * 6 if address in BROADCASTS else b"\x02\x00" + address


def _add_neighbours(control: socket.socket) -> None:
    members = (socket.inet_aton(address_of(node)) for node in range(NODES_MAX + 1))
    for address in (*members, *BROADCASTS):
        entry = socket.AF_INET, address, _ETHERNET, mac_of(address), _PERMANENT, _INTERFACE
        fcntl.ioctl(control, _ADD_NEIGHBOUR, struct.pack("H2x4s8xH14si16x16s", *entry))


def _set_sizes() -> None:
    """Use netlink, because the ioctl for the queue is only for the machine's root."""
    link = struct.pack("4xi8x", socket.if_nametoindex(_INTERFACE.decode()))
    link += struct.pack("HHIHHI", 8, _MTU, MTU, 8, _QUEUE, QUEUE_PACKETS)
    with socket.socket(_NETLINK, socket.SOCK_DGRAM) as kernel:
        kernel.send(struct.pack("IHH8x", 16 + len(link), _SET_LINK, _REQUEST_WITH_ACK) + link)
        if number := -struct.unpack_from("i", kernel.recv(1_024), 16)[0]:
            raise OSError(number, os.strerror(number))


def _configure(address: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as control:
        mac = mac_of(socket.inet_aton(address))
        fcntl.ioctl(control, _SET_MAC, struct.pack("16sH22s", _INTERFACE, _ETHERNET, mac))
        for request, text in ((_SET_ADDRESS, address), (_SET_MASK, "255.255.255.0")):
            packed = socket.inet_aton(text)
            fcntl.ioctl(
                control, request, struct.pack("16sH2x4s16x", _INTERFACE, socket.AF_INET, packed)
            )
        _set_sizes()
        for name, flags in ((b"lo", _UP), (_INTERFACE, _UP | _NO_ARP | _MULTICAST)):
            fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sH22x", name, flags))
        _add_neighbours(control)
        # Servers find their own address by the default route, and multicast needs it. The switch leads nowhere.
        device = ctypes.create_string_buffer(_INTERFACE)
        anywhere = struct.pack("H14x", socket.AF_INET)
        route = struct.pack(
            "L16s16s16sHhLPhPLLH0L",
            *(0, anywhere, anywhere, anywhere, 1, 0, 0, 0, 0, ctypes.addressof(device), 0, 0, 0),
        )
        fcntl.ioctl(control, _ADD_ROUTE, route)
