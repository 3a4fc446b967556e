"""The processes of another product, as a system for scenarios, and a client of their HTTP gateway."""

from __future__ import annotations

import contextlib
import glob
import http.client
import os
import re
import signal
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.bench.failover.peers import Command, free_ports, post
from cluster.bench.peers.proxy import HOST, Proxy
from cluster.chaos.stepped import SteppedSystem
from cluster.client.types import (
    DefiniteError,
    GetResult,
    IndefiniteError,
    KeyValue,
    Range,
    RangeResult,
)
from cluster.faults.fault import MS, Fault
from cluster.supervisor.processes import module_environment
from cluster.system.closing import Closing
from cluster.view.frames import ClusterFrame, NodeFrame, ProcessState, ProcessTruth
from node.fault_rules import Rule
from node.kv.commands import Operation, OutcomeCode
from node.kv.outcomes import Outcome
from node.status.metrics import GroupSnapshot, NodeSnapshot

TIMEOUT_S: Final = 1.0
"""After this time a client gives up, and asks another member next."""


@dataclass(slots=True)
class Gateway:
    """A `Store` of the members at `ports`. It never repeats a write, because they have no sessions."""

    ports: Sequence[int]
    _target: int = 0

    def ask(self, path: str, **fields: bytes) -> dict[str, Any]:
        """Send a request. Raises `ClientError`."""
        target = self._target
        body = {name: b64encode(value).decode() for name, value in fields.items()}
        with contextlib.closing(
            http.client.HTTPConnection(HOST, self.ports[target], TIMEOUT_S)
        ) as link:
            try:
                link.connect()
            except OSError as error:
                self._target = (target + 1) % len(self.ports)
                raise DefiniteError(f"not connected: {error}") from None
            answer = post(link, f"/v3/{path}", body)
        if answer is None:
            self._target = (target + 1) % len(self.ports)
            raise IndefiniteError("no answer")
        return answer

    def put(self, key: bytes, value: bytes) -> Outcome:
        """Set a key."""
        return Outcome(
            OutcomeCode.OK, int(self.ask("kv/put", key=key, value=value)["header"]["revision"])
        )

    def get(self, key: bytes) -> GetResult:
        """Read a key."""
        found = self.range(Range(key, key + b"\0"))
        return GetResult(found.revisions[0], next(iter(found.items), None))

    def range(self, query: Range) -> RangeResult:
        """Read several keys."""
        answer = self.ask("kv/range", key=query.start, range_end=query.end)
        items = tuple(
            KeyValue(b64decode(item["key"]), b64decode(item["value"]), 0, 0, int(item["version"]))
            for item in answer.get("kvs", ())
        )
        return RangeResult((int(answer["header"]["revision"]),), items, more=False)

    def batch(self, operations: Sequence[Operation]) -> Outcome:
        """Refuse: the compared workloads need no transactions."""
        raise DefiniteError("this client has no transactions")


class Members(SteppedSystem, Closing):
    """A running cluster. It can be killed, frozen and cut."""

    def __init__(
        self, command: Command, count: int, directory: Path, *, proxies: bool = True
    ) -> None:
        """Start the members. Their files are below `directory`. Only `proxies` can cut their links."""
        super().__init__()
        ports = free_ports(3 * count)
        self.ports, inner = ports[::3], ports[1::3]
        outer = ports[2::3] if proxies else inner
        self.began_ns = time.monotonic_ns()
        self.version = ""
        self._logs = directory / "logs"
        self._commands = {
            n + 1: command(directory / "data" / f"n{n + 1}", n, self.ports[n], inner[n], outer)
            for n in range(count)
        }
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._states: dict[int, ProcessState] = {}
        self._names: dict[str, int] = {}
        self._cuts: list[Rule] = []
        for name in ("logs", "data"):
            (directory / name).mkdir()
        with contextlib.ExitStack() as opening:
            for n in range(count if proxies else 0):
                opening.callback(
                    Proxy(outer[n], inner[n], self._owner, partial(self._is_cut, n + 1)).close
                )
            for node in self._commands:
                self._start(node)
                opening.callback(self._kill, node)
            self._open = opening.pop_all()

    def close(self) -> None:
        """Kill all members."""
        self._open.close()

    def now_ns(self) -> int:
        """See `SteppedSystem`."""
        return time.monotonic_ns() - self.began_ns

    def frame(self) -> ClusterFrame:
        """Ask every member for its term and its leader."""
        nodes = tuple(self._part(node) for node in self._commands)
        return ClusterFrame(0, self.now_ns() // MS, "", "peer", 0, 1, nodes, faults=self.standing())

    def _part(self, node: int) -> NodeFrame:
        if self._states[node].alive and self._processes[node].poll() is not None:
            self._states[node] = ProcessState.CRASHED
        process = ProcessTruth(self._states[node], "user", 0, 1)
        if process.state is not ProcessState.RUNNING:
            return NodeFrame(node, process)
        link = http.client.HTTPConnection(HOST, self.ports[node - 1], TIMEOUT_S / 4)
        with contextlib.closing(link):
            status = post(link, "/v3/maintenance/status", {})
        if status is None:
            return NodeFrame(node, process)
        self.version, self._names[status["header"]["member_id"]] = status["version"], node
        leader = self._names.get(status.get("leader", ""), 0)
        role, term = "leader" if leader == node else "follower", int(status.get("raftTerm", 0))
        group = GroupSnapshot(0, role, term, 0, leader, 0, 0, 0, 0, 0)
        return NodeFrame(node, process, NodeSnapshot(node, 0, 0, 0, (group,)), 0)

    def _course(self, fault: Fault) -> Iterator[None]:
        if fault.verb.group == "net":
            self._cuts = self._rules(list(self._commands))
            yield from self._hold(fault)
            self._cuts = self._rules(list(self._commands))
            return
        strike, repair = {"kill": (self._kill, self._start), "pause": (self._freeze, self._thaw)}[
            fault.verb.name
        ]
        for node in fault.nodes:
            strike(node)
            fault.struck()
        yield from self._hold(fault)
        for node in fault.nodes:
            repair(node)

    def _start(self, node: int) -> None:
        with (self._logs / f"n{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                self._commands[node], stdout=log, stderr=log, env=module_environment()
            )
        self._states[node] = ProcessState.RUNNING

    def _kill(self, node: int) -> None:
        self._processes[node].kill()
        self._processes[node].wait()
        self._states[node] = ProcessState.KILLED

    def _freeze(self, node: int) -> None:
        self._processes[node].send_signal(signal.SIGSTOP)
        self._states[node] = ProcessState.FROZEN

    def _thaw(self, node: int) -> None:
        self._processes[node].send_signal(signal.SIGCONT)
        self._states[node] = ProcessState.RUNNING

    # --- on the threads of the proxies ----------------------------------------------------

    def _owner(self, port: int) -> int | None:
        """Find the member that has this local port. psutil would parse all sockets for each member."""
        table = Path("/proc/net/tcp").read_text(encoding="ascii")
        rows = re.findall(rf": 0100007F:{port:04X} (.*)", table)
        sockets = {f"socket:[{row.split()[7]}]" for row in rows}
        for node, process in list(self._processes.items()):
            for path in glob.glob(f"/proc/{process.pid}/fd/*"):
                with contextlib.suppress(OSError):  # it was closed meanwhile
                    if os.readlink(path) in sockets:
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
