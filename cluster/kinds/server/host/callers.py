"""Finds the node behind a connection, and the traffic between nodes that does not pass a proxy.

All nodes share one address, so only the owner of a socket tells them apart. A process belongs to a node if it is
in the session of that node's host, or if its parent belongs to the node.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from node.system.connections import OpenSocket, socket_owners

CLIENT: Final = 0
"""The caller that is no node."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The sockets of the machine at one moment."""

    callers: dict[tuple[int, int], int]
    """The node, or `CLIENT`, by the local and remote port of a TCP socket."""
    lists_clients: bool
    bypasses: list[str]


class Callers:
    """The view of one node. Its calls block, and must not overlap."""

    def __init__(
        self, run_dir: Path, node: int, nodes: Iterable[int], inner: dict[int, str]
    ) -> None:
        """`inner` has the name of each port on which this node's server listens."""
        self._node, self._inner = node, inner
        self._pid_files = {each: run_dir / f"n{each}.host" for each in nodes}
        self._hosts: dict[int, int] = {}
        self._nodes: dict[int, int] = {}
        """The node, or `CLIENT`, of every process."""
        self._started: set[int] = set()
        """The processes of the nodes that run a program of the recipe."""
        self._udp_ports: set[int] = set()

    def survey(self, *, beyond_tcp: bool) -> Survey:
        """Look at the sockets of all nodes. Raises OSError."""
        nodes = self._processes()
        self._started = {pid for pid in nodes if pid in self._started or self._has_started(pid)}
        servers = {pid: nodes[pid] for pid in self._started}
        pids, has_others = socket_owners(servers, "TCP")
        callers = {(one.local, one.remote): servers.get(pid, CLIENT) for one, pid in pids.items()}
        bypasses = list(self._direct(pids, servers))
        if beyond_tcp and len(self._pid_files) > 1:
            bypasses += self._direct(socket_owners(servers, "Unix").pids, servers)
            bypasses += self._udp([pid for pid in servers if servers[pid] == self._node])
        return Survey(callers, has_others, bypasses)

    def _has_started(self, pid: int) -> bool:
        """Between fork and exec, a child of a host is a copy of it, and holds the sockets of its proxy.

        During the exec it has no command line.
        """
        if pid in self._hosts:
            return False
        try:
            process = psutil.Process(pid)
            words, parent = process.cmdline(), process.ppid()
            return parent not in self._hosts or words not in ([], psutil.Process(parent).cmdline())
        except psutil.Error:  # it or its host has ended, or it is hidden
            return False

    def _direct(self, pids: dict[OpenSocket, int], servers: dict[int, int]) -> Iterator[str]:
        """Describe the connections of other servers that end at ours."""
        owners = {one: servers[pid] for one, pid in pids.items() if pid in servers}
        for (transport, local, remote), node in owners.items():
            other_end = OpenSocket(transport, remote, local if transport == "Unix" else 0)
            if node == self._node or owners.get(other_end) != self._node:
                continue
            if transport == "Unix":
                low, high = sorted((node, self._node))
                yield f"n{low} and n{high} share a Unix socket, which no proxy can cut"
            elif name := self._inner.get(remote):
                yield (
                    f"n{node} bypasses the proxy of n{self._node}: the recipe must advertise"
                    f" {{port.{name}}}, not {{listen.{name}}}"
                )
            else:
                yield (
                    f"n{node} bypasses the proxy of n{self._node}: port {remote} is not among"
                    " the recipe's ports"
                )

    def _udp(self, own: list[int]) -> list[str]:
        """Datagrams leave no trace of their sender, so an open port counts. A query of DNS is too brief."""
        sockets, before = socket_owners(own, "UDP").pids, self._udp_ports
        self._udp_ports = {one.local for one, pid in sockets.items() if pid and not one.remote}
        return [
            f"n{self._node} listens on UDP port {port}, which no proxy can cut;"
            ' write network = "packets" in the recipe'
            for port in sorted(self._udp_ports & before)
        ]

    def _processes(self) -> dict[int, int]:
        """Return the node of each process that has one. Only new processes are examined."""
        pids, hosts = psutil.pids(), {}
        for node, path in self._pid_files.items():
            with contextlib.suppress(FileNotFoundError, ValueError):  # it has not started yet
                hosts[int(path.read_text("ascii"))] = node
        if hosts != self._hosts:  # a new server may have got the pid of a client that has ended
            self._nodes = {pid: node for pid, node in self._nodes.items() if node != CLIENT}
        known = {pid: self._nodes[pid] for pid in pids if pid in self._nodes}
        self._hosts, self._nodes = hosts, known | hosts
        return {pid: node for pid in pids if (node := self._node_of(pid))}

    def _node_of(self, pid: int) -> int:
        if pid > 1 and pid not in self._nodes:
            with contextlib.suppress(psutil.Error, ProcessLookupError, PermissionError):  # ended
                node = self._hosts.get(os.getsid(pid))
                self._nodes[pid] = node or self._node_of(psutil.Process(pid).ppid())
        return self._nodes.get(pid, CLIENT)
