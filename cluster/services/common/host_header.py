"""Checks the header Host on the HTTP ports that listen on the loopback address.

A web page can point its own domain at 127.0.0.1 and then read such a port (DNS rebinding). So it proves nothing
that DNS resolves a name to this machine. A name is accepted if no stranger can own it.
"""

import re
import socket
from ipaddress import ip_address
from pathlib import Path
from typing import Final

HOSTS_FILE: Final = Path("/etc/hosts")
WRONG_HOST: Final = f"wrong Host: use 127.0.0.1 or localhost, or add the name to {HOSTS_FILE}"
_PRIVATE_DOMAINS: Final = (
    ".localhost",
    ".localdomain",
    ".internal",
    ".test",
    ".local",
    ".svc",
    ".home.arpa",
)
"""Public DNS has none of them."""
_LOOPBACK_NAMES: Final = ("127.0.0.1.nip.io", "127.0.0.1.sslip.io", "localtest.me")
"""Public names of the loopback address."""
_HEADER: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([\w.-]+?)\.?)(?::[0-9]*)?")


def is_own_host(header: str, hosts_file: Path = HOSTS_FILE) -> bool:
    """Tell whether a value of Host is an address, or a name that the user has chosen. A tunnel may use any port."""
    if (match := _HEADER.fullmatch(header.lower())) is None:
        return False
    name = match[1] or match[2]
    if "." not in name or name.endswith(_PRIVATE_DOMAINS) or _is_address(name):
        return True
    return name in (socket.gethostname().lower(), *_LOOPBACK_NAMES) or name in _names_in(hosts_file)


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _names_in(hosts_file: Path) -> set[str]:
    try:
        lines = hosts_file.read_text(errors="replace").lower().splitlines()
    except OSError:
        return set()
    return {name for line in lines for name in line.partition("#")[0].split()[1:]}
