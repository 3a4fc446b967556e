"""The processes of another product."""

from __future__ import annotations

import contextlib
import http.client
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError, Resources, free_ports, wait_until
from cluster.bench.harness import temporary
from cluster.bench.peers.compat import Command
from cluster.bench.peers.retired.proxy import Proxy
from cluster.chaos.play.etcd_client import TIMEOUT_S, post
from cluster.chaos.play.stepped import SteppedSystem
from cluster.faults.fault import ActiveFault
from cluster.supervisor.children.processes import module_environment
from cluster.system.endpoints import HOST
from cluster.view.frames import ClusterFrame, ProcessState
from cluster.view.nodes import NodeFrame, ProcessTruth
from node.fault_rules import Rule
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.system.sockets import CAN_RESERVE_PORTS
from wal.common.quantities import MS


def _reserve_ports(stack: contextlib.ExitStack, count: int) -> list[int]:
    """Bind free ports until `stack` is closed.

    The kernel gives them to nobody else meanwhile, but a server with SO_REUSEADDR can listen on them.
    """
    found = []
    for _ in range(count):
        reserved = stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind((HOST, 0))
        found.append(int(reserved.getsockname()[1]))
    return found


class Members(SteppedSystem, Resources):
    """A running cluster. It can be killed, frozen and cut."""

    def __init__(
        self, command: Command, count: int, directory: Path, *, proxies: bool = True
    ) -> None:
        """Start the members. Their files are below `directory`. Only `proxies` can cut their links."""
        super().__init__()
        self.began_ns = time.monotonic_ns()
        self.version = ""
        self._logs = directory / "logs"
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._states: dict[int, ProcessState] = {}
        self._names: dict[str, int] = {}
        self._cuts: list[Rule] = []
        for name in ("logs", "data"):
            (directory / name).mkdir()
        with contextlib.ExitStack() as opening:
            ports = (
                _reserve_ports(opening, 3 * count) if CAN_RESERVE_PORTS else free_ports(3 * count)
            )
            self.ports, inner = ports[::3], ports[1::3]
            outer = ports[2::3] if proxies else inner
            self._commands = {
                n + 1: command(directory / "data" / f"n{n + 1}", n, self.ports[n], inner[n], outer)
                for n in range(count)
            }
            for n in range(count if proxies else 0):
                opening.callback(
                    Proxy(outer[n], inner[n], self._owner, partial(self._is_cut, n + 1)).close
                )
            for node in self._commands:
                self.start(node)
                opening.callback(self.kill, node)
            self._stack = opening.pop_all()

    @property
    def pids(self) -> list[int]:
        """The processes of the members."""
        return [process.pid for process in self._processes.values()]

    def now_ns(self) -> int:
        """See `SteppedSystem`."""
        return time.monotonic_ns() - self.began_ns

    def frame(self) -> ClusterFrame:
        """Ask every member for its term and its leader."""
        nodes = tuple(self._part(node) for node in self._commands)
        return ClusterFrame(0, self.now_ns() // MS, "", "peer", 0, 1, nodes, faults=self.standing())

    def ask(
        self, node: int, path: str, body: dict[str, Any], timeout_s: float = TIMEOUT_S / 4
    ) -> dict[str, Any] | None:
        """Send a request to a member; None if it failed or took too long."""
        link = http.client.HTTPConnection(HOST, self.ports[node - 1], timeout_s)
        with contextlib.closing(link):
            return post(link, path, body)

    def _part(self, node: int) -> NodeFrame:
        if self._states[node].alive and self._processes[node].poll() is not None:
            self._states[node] = ProcessState.CRASHED
        process = ProcessTruth(self._states[node], "user", 0, 1)
        if process.state is not ProcessState.RUNNING:
            return NodeFrame(node, process)
        status = self.ask(node, "/v3/maintenance/status", {})
        if status is None:
            return NodeFrame(node, process)
        self.version, self._names[status["header"]["member_id"]] = status["version"], node
        leader = self._names.get(status.get("leader", ""), 0)
        role, term = "leader" if leader == node else "follower", int(status.get("raftTerm", 0))
        group = GroupSnapshot(0, role, term, 0, leader, 0, 0, 0, 0, 0)
        return NodeFrame(node, process, NodeSnapshot(node, 0, 0, 0, (group,)), 0)

    def _procedure(self, fault: ActiveFault) -> Iterator[None]:
        if fault.verb.group == "net":
            self._cuts = self._rules(list(self._commands))
            yield from self._hold(fault)
            self._cuts = self._rules(list(self._commands))
            return
        strike, repair = {"kill": (self.kill, self.start), "pause": (self.freeze, self.thaw)}[
            fault.verb.name
        ]
        for node in fault.nodes:
            strike(node)
            fault.struck()
        yield from self._hold(fault)
        for node in fault.nodes:
            repair(node)

    def start(self, node: int) -> None:
        """Start a member that is not running. Members count from 1."""
        with (self._logs / f"n{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                self._commands[node], stdout=log, stderr=log, env=module_environment()
            )
        self._states[node] = ProcessState.RUNNING

    def pid_of(self, node: int) -> int:
        """Return the process id of a member."""
        return self._processes[node].pid

    def kill(self, node: int) -> None:
        """Send SIGKILL, and wait for the end of the process."""
        self._processes[node].kill()
        self._processes[node].wait()
        self._states[node] = ProcessState.KILLED

    def freeze(self, node: int) -> None:
        """Send SIGSTOP."""
        self._processes[node].send_signal(signal.SIGSTOP)
        self._states[node] = ProcessState.FROZEN

    def thaw(self, node: int) -> None:
        """Send SIGCONT."""
        self._processes[node].send_signal(signal.SIGCONT)
        self._states[node] = ProcessState.RUNNING

    # --- on the threads of the proxies ----------------------------------------------------

    def _owner(self, port: int) -> int | None:
        """Find the member that has this local port."""
        for node, process in list(self._processes.items()):
            with contextlib.suppress(psutil.Error):  # it has ended
                links = psutil.Process(process.pid).net_connections("tcp4")
                if any(link.laddr == (HOST, port) for link in links):
                    return node
        return None

    def _is_cut(self, node: int, other: int) -> bool:
        cuts = [
            rule for rule in self._cuts if rule.is_on(self.now_ns()) and (node, other) in rule.links
        ]
        for rule in cuts:
            self._faults[rule.fault - 1].strikes[node, other] = (
                1  # a stream has no messages to count
            )
        return bool(cuts)


class PeerSide(Resources):
    """One side of a comparison: three members that reach each other directly."""

    def __init__(self, command: Command, directory: Path) -> None:
        """Start them, and wait until all know the leader. Their files are in `directory` until `close`."""
        self._name = directory.name
        with contextlib.ExitStack() as stack:
            stack.enter_context(temporary(directory))
            self.members = stack.enter_context(Members(command, 3, directory, proxies=False))
            wait_until(
                lambda: len(self.members.frame().following()) == 3,
                f"not all members of {self._name} have a leader",
            )
            self._stack = stack.pop_all()

    def _leader(self) -> int:
        return wait_until(lambda: self.members.frame().leader(), f"{self._name} has no leader")

    def _ask(self, node: int, path: str, **body: float) -> dict[str, Any]:
        answer = self.members.ask(node, path, body, ANSWER_TIMEOUT_S + body.get("seconds", 0))
        if answer is None:
            raise ChildError(f"{self._name}: member {node} does not answer")
        return answer
