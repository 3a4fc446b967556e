"""The command lines with which earlier releases started other products. The benches now use recipes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from cluster.system.endpoints import HOST

Command = Callable[[Path, int, int, int, Sequence[int]], list[str]]
"""Returns the command of a member, for: its directory, its number from 0, its port for clients, its port for
peers, and the ports at which peers reach each member."""


def etcd_command(program: Path) -> Command:
    """Return how to start members with their default settings."""

    def command(
        directory: Path, member: int, client: int, inner: int, outer: Sequence[int]
    ) -> list[str]:
        url = "http://127.0.0.1:{}".format
        cluster = ",".join(f"m{number}={url(port)}" for number, port in enumerate(outer))
        return [
            str(program), "--name", f"m{member}", "--data-dir", str(directory),
            "--listen-client-urls", url(client), "--advertise-client-urls", url(client),
            "--listen-peer-urls", url(inner), "--initial-advertise-peer-urls", url(outer[member]),
            "--initial-cluster", cluster, "--log-level", "error",
        ]  # fmt: skip

    return command


def syncobj_command(
    directory: Path, member: int, client: int, inner: int, outer: Sequence[int]
) -> list[str]:
    """Return how to start a member of PySyncObj (see `Command`)."""
    ports = [inner, *outer[member:], *outer[:member]]
    module = [sys.executable, "-P", "-m", "cluster.bench.peers.syncobj"]
    return [*module, str(directory), str(client), *(f"{HOST}:{port}" for port in ports)]
