"""Where a host reaches a port of its own server. In a namespace, that may be the node's address or loopback."""

from ipaddress import ip_address

from cluster.common.files.endpoints import HOST
from node.system.connections import tcp_connections


def listening_at(port: int) -> str:
    """Return an address at which a TCP port of this namespace listens; "" if it does not. Only Linux tells."""
    found = (
        ip_address(x.local_address) for x in tcp_connections("listening") if x.local_port == port
    )
    plain = (getattr(address, "ipv4_mapped", None) or address for address in found)
    return min((HOST if address.is_unspecified else str(address) for address in plain), default="")


def host_for(port: int, *, has_switch: bool) -> str:
    """Return the address to ask. If nothing listens, it refuses."""
    return (has_switch and listening_at(port)) or HOST
