"""`RUN_DIR/switch.hosts`: what the processes in the network of a cluster see as `/etc/hosts`."""

import contextlib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from cluster.external.switch.entry import HOSTS_FILE, KEEPS_HOST_NAME, MACHINE_HOSTS, address_of

NAMED_FILE: Final = "HOST_NAMES"
"""In the data directory. Servers may store their host name, so older clusters, which lack this file, keep the machine's."""


def write_hosts(
    run_dir: Path, data_dir: Path, nodes: Iterable[int], machine: Path = Path(MACHINE_HOSTS)
) -> None:
    """List the nodes, and then the machine's other names. A machine for Jepsen has an n1 too. Raises OSError."""
    own = {NUMBERED(node).encode(): address_of(node).encode() for node in nodes}
    lines = [[address, name] for name, address in own.items()]
    with contextlib.suppress(OSError):  # then the machine's programs cannot read it either
        for line in machine.read_bytes().splitlines():
            lines.append([x for x in line.partition(b"#")[0].split() if x.lower() not in own])
    path = run_dir / HOSTS_FILE
    first = b"" if (data_dir / NAMED_FILE).exists() else KEEPS_HOST_NAME
    path.write_bytes(first + b"".join(b" ".join(words) + b"\n" for words in lines if words[1:]))
    path.chmod(0o644)  # root's command may switch to another user
