"""The ports of etcd's and Kafka's APIs: one process for each node and API, which shares the fate of its node.

Theory of operation. In every turn of its loop, the supervisor makes each port match its node: the port gets a
process while the node has one, and that process is stopped while the node's is. So no verb and no fault needs to
know about ports. A verb only waits at its end until they match (`settle`).

The gateway of an API is a companion that has loaded the code, and forks the ports (`cluster.gateways.ports`). The
supervisor signals them itself. It also keeps their numbers bound, so that the kernel gives them to nobody while a
node is dead. It sends a frame only when something has changed that matters to a port.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import socket
import time
from collections.abc import Container, Generator, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster.faults.client_rules import ClientRule
from cluster.spec import ClusterSpec
from cluster.supervisor.children.companions import RESTART_S, Companion, launch_of
from cluster.supervisor.children.port_channel import Lines, Order, Receipt, View, line_of
from cluster.supervisor.children.processes import NodeProcess
from cluster.supervisor.children.starter import Starter
from cluster.supervisor.events import EventLog
from cluster.system.endpoints import HOST, Api, Published
from cluster.system.pidfd import pidfd_send_signal
from cluster.view.frames import ClusterFrame, NodeFrame, ProcessState

SETTLE_S: Final = 10.0
"""A port follows within milliseconds, but a gateway that has just started loads its code for a second."""
EAGER_S: Final = 2.0
"""After a change, the ports want frequent frames for this time, because more changes usually follow."""
CLOSE_S: Final = 2.0


class _Process:
    """One process of a port, from the request to fork it until its end."""

    def __init__(self, channel: socket.socket, life: int) -> None:
        self.channel, self.life = channel, life
        self.pid = self.pidfd = -1
        self.listens = self.is_stopped = self.is_killed = self.has_ended = False
        self.view: View | None = None
        self.rules: tuple[ClientRule, ...] = ()
        self.open_orders = 0
        """Orders without a receipt."""
        self.problem = ""
        self.unsent = b""
        self._receipts = Lines(Receipt)
        self._files_max: int | None = None
        self._usual_files_max = 0

    def receive(self, ready: Container[object]) -> None:
        """Take the pidfd and the receipts, and notice the end."""
        with contextlib.suppress(BlockingIOError):
            while not self.is_killed and self.channel.fileno() in ready:
                self._read()
        self.has_ended = self.pidfd in ready if self.pidfd >= 0 else self.is_killed

    def _read(self) -> None:
        try:
            received, descriptors, _, _ = socket.recv_fds(self.channel, 1 << 16, 1)
        except ConnectionResetError:
            received, descriptors = b"", []
        if not received:
            self.kill()
        if descriptors:
            self.pidfd = descriptors[0]
            pid, _, received = received.partition(b"\n")
            self.pid = int(pid)
        for receipt in self._receipts.feed(received):
            self.open_orders -= 1
            self.listens, self.problem = not receipt.problem, receipt.problem

    def order(self, view: View | None, rules: tuple[ClientRule, ...]) -> None:
        """Queue an `Order`."""
        self.view, self.rules = view or self.view, rules
        self.open_orders += 1
        self.unsent += line_of(Order(view, rules))

    def flush(self) -> None:
        """Send what the socket takes."""
        if self.unsent:
            with contextlib.suppress(BlockingIOError, ConnectionError):  # `receive` sees the end
                self.unsent = self.unsent[self.channel.send(self.unsent) :]

    def suspend(self, wanted: bool) -> None:
        """Stop the process, or let it run."""
        if wanted != self.is_stopped:
            self.is_stopped = wanted
            self._signal(signal.SIGSTOP if wanted else signal.SIGCONT)

    def limit_files(self, soft: int | None) -> None:
        """Limit its descriptors. None: its own limit."""
        if soft != self._files_max:
            self._files_max = soft
            with contextlib.suppress(ProcessLookupError):
                usual, hard = resource.prlimit(self.pid, resource.RLIMIT_NOFILE)
                usual = self._usual_files_max = self._usual_files_max or usual
                resource.prlimit(self.pid, resource.RLIMIT_NOFILE, (soft or usual, hard))

    def has_stopped(self) -> bool:
        """Tell whether SIGSTOP has arrived."""
        import psutil

        try:
            return bool(psutil.Process(self.pid).status() == psutil.STATUS_STOPPED)
        except psutil.Error:
            return False

    def kill(self) -> None:
        """End the process. One that has not sent its pidfd yet exits before it listens."""
        self.is_killed = True
        self._signal(signal.SIGKILL)
        self.channel.close()

    def close(self) -> None:
        """End the process, and forget it."""
        self.kill()
        if self.pidfd >= 0:
            os.close(self.pidfd)
        self.pidfd, self.has_ended = -1, True

    def _signal(self, number: signal.Signals) -> None:
        if self.pidfd >= 0:
            with contextlib.suppress(ProcessLookupError):  # `receive` sees the end
                pidfd_send_signal(self.pidfd, number)


class _Port:
    """The port of one node."""

    def __init__(self, node: NodeProcess, number: int) -> None:
        self.node, self.number = node, number
        self.reserved: socket.socket | None = None
        self.process: _Process | None = None
        self.is_published = False
        self.problem = ""
        self.life = 0
        """The life of the node for which a process was last requested."""
        self.retry_at = 0.0

    def reserve(self) -> None:
        """Bind the number, or any if it is 0."""
        reserved = socket.socket()
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reserved.bind((HOST, self.number))
        except (OSError, OverflowError) as error:
            reserved.close()
            self.problem, self.retry_at = error.args[-1], time.monotonic() + RESTART_S
        else:
            self.reserved, self.number, self.problem = reserved, reserved.getsockname()[1], ""

    def is_settled(self) -> bool:
        """Tell whether it matches its node. One that waits for its restart cannot do better."""
        process = self.process
        if process is None:
            return True
        if process.is_killed:
            return False
        if self.node.state is ProcessState.FROZEN:
            return process.pidfd < 0 or process.has_stopped()
        return process.listens and not process.open_orders

    def close(self) -> None:
        """Give the port up."""
        if self.process is not None:
            self.process.close()
        if self.reserved is not None:
            self.reserved.close()


class _Gateway:
    """The ports of one API, and the process that forks them."""

    def __init__(
        self, api: Api, first: int, run_dir: Path, events: EventLog, starter: Starter
    ) -> None:
        self.api = api
        self.ports: dict[int, _Port] = {}
        self.rules: tuple[ClientRule, ...] = ()
        self._first, self._run_dir, self._events = first, run_dir, events
        # Both ends stay open here, so that requests wait for a gateway that starts again.
        self._requests, self._input = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._requests.setblocking(False)
        launch = launch_of(f"cluster.gateways.{api}.gateway", run_dir, self._input.fileno())
        self.companion = Companion(f"the {api} gateway", launch, events, starter)
        self._view: View | None = None
        self._published = Published()

    def step(
        self, nodes: Mapping[int, NodeProcess], frame: ClusterFrame, ready: Container[object]
    ) -> None:
        """Make the ports match the nodes."""
        for node in self.ports.keys() - nodes.keys():
            self.ports.pop(node).close()
        for node in nodes.keys() - self.ports.keys():
            self.ports[node] = _Port(nodes[node], self._first and self._first + node - 1)
        for port in self.ports.values():
            if port.reserved is None and time.monotonic() >= port.retry_at:
                port.reserve()
        numbers = {node: port.number for node, port in self.ports.items() if port.reserved}
        if self._view is None or self._view.frame is not frame or self._view.numbers != numbers:
            self._view = View(frame, numbers)
        for port in self.ports.values():
            if port.process is not None:
                self._check(port, port.process, ready)
            if port.process is None:
                self._fork(port)
            elif port.process.pidfd >= 0 and not port.process.is_killed:
                self._follow(port, port.process, self._view)
        self._publish()

    def _check(self, port: _Port, process: _Process, ready: Container[object]) -> None:
        """End a process whose node has ended, and forget one that has ended."""
        is_wanted = port.node.lives(process.life)
        if not is_wanted and not process.is_killed:
            process.kill()
        process.receive(ready)
        if process.listens:
            port.is_published, port.problem = True, ""
        elif process.problem:
            port.problem = process.problem
        if process.has_ended:
            process.close()
            port.process = None
            if is_wanted and not port.problem:
                node = port.node.node
                text = f"the {self.api} port of n{node} ended, and starts again; see supervisor.log"
                self._events.add("gateway", text, cause="system", node=node)

    def _fork(self, port: _Port) -> None:
        node, now = port.node, time.monotonic()
        if port.reserved is None:
            return
        if node.state is not ProcessState.RUNNING:
            port.is_published = True
        elif node.starts != port.life or now >= port.retry_at:
            port.life, port.retry_at = node.starts, now + RESTART_S
            try:
                ours, theirs = socket.socketpair()
                with theirs, contextlib.ExitStack() as undo:
                    undo.callback(ours.close)
                    socket.send_fds(self._requests, [b"%d" % node.node], [theirs.fileno()])
                    undo.pop_all()
            except OSError as error:
                port.problem = f"its process cannot start: {error.strerror}"
                return
            ours.setblocking(False)
            port.process = _Process(ours, node.starts)

    def _follow(self, port: _Port, process: _Process, view: View) -> None:
        node = port.node
        is_frozen = node.state is ProcessState.FROZEN
        port.is_published |= is_frozen
        # A frozen port gets no views: at its thaw they would be old. It does get its faults.
        is_behind = view is not process.view and not is_frozen
        if process.unsent:
            pass
        elif is_behind and any(part.node == node.node for part in view.frame.nodes):
            process.order(view, self.rules)
        elif process.view is not None and self.rules != process.rules:
            process.order(None, self.rules)
        process.flush()
        process.suspend(node.is_suspended)
        if process.listens:
            process.limit_files(node.soft_limit(resource.RLIMIT_NOFILE))

    def _publish(self) -> None:
        ports = sorted(self.ports.items())
        problems = (f"port {x.number} for n{node}: {x.problem}" for node, x in ports if x.problem)
        now = Published({node: x.number for node, x in ports if x.is_published}, next(problems, ""))
        if now != self._published:
            with contextlib.suppress(OSError):  # the next turn tries again
                now.write(self._run_dir, self.api)
                self._published = now

    def close(self) -> None:
        """End all processes. A gateway that has forked reaps its children before it exits."""
        has_forked = any(port.is_published for port in self.ports.values())
        for port in self.ports.values():
            port.close()
        self._requests.close()
        self.companion.close(CLOSE_S if has_forked else 0)
        self._input.close()


class Ports:
    """All ports of one supervisor. Main thread."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        nodes: Mapping[int, NodeProcess],
        events: EventLog,
        starter: Starter,
    ) -> None:
        self._nodes = nodes
        self._gateways = [
            _Gateway(api, getattr(spec, f"{api}_port"), run_dir, events, starter)
            for api in spec.apis
        ]
        self._frame: ClusterFrame | None = None
        self._essence: object = None
        self._eager_until = 0.0

    @property
    def companions(self) -> list[Companion]:
        """The gateways."""
        return [gateway.companion for gateway in self._gateways]

    @property
    def descriptors(self) -> set[int]:
        """What `step` waits for."""
        processes = (port.process for _, port in self._each() if port.process)
        return {number for x in processes for number in (x.pidfd, x.channel.fileno())} - {-1}

    @property
    def are_eager(self) -> bool:
        """Whether the ports expect news, and so need frequent frames."""
        return time.monotonic() < self._eager_until

    def see(self, frame: ClusterFrame) -> None:
        """Take a frame. The ports get it if it has news for them."""
        if not self._gateways:
            return
        parts = [_essence(part) for part in frame.nodes]
        essence = parts, frame.leader(), frame.present(), frame.healthy()
        alive = sum(part.process.state.alive for part in frame.nodes)
        if essence != self._essence or len(frame.following()) < alive:
            self._eager_until = time.monotonic() + EAGER_S
        if essence != self._essence:
            self._essence, self._frame = essence, replace(frame.slimmed(1), events=())

    def step(self, ready: Container[object] = ()) -> None:
        """Make the ports match the nodes. `ready` has the `descriptors` that are readable."""
        if self._frame is not None:
            for gateway in self._gateways:
                gateway.step(self._nodes, self._frame, ready)

    def share(self, rules: Iterable[ClientRule]) -> None:
        """Set the standing faults. A port that starts or thaws later gets them first. Then call `settle`."""
        standing = tuple(rules)
        for gateway in self._gateways:
            gateway.rules = standing

    def settle(self) -> Generator[None, None, list[str]]:
        """Wait until every port matches its node, and has its view and faults. Return those that do not."""
        deadline = time.monotonic() + SETTLE_S
        while self._gateways:
            yield  # the loop calls `step`
            late = [_silent(api, port) for api, port in self._each() if not port.is_settled()]
            if not late or time.monotonic() > deadline:
                return late
        return []

    def close(self) -> None:
        """End all ports and gateways."""
        for gateway in self._gateways:
            gateway.close()

    def _each(self) -> list[tuple[Api, _Port]]:
        return [(each.api, port) for each in self._gateways for port in each.ports.values()]


def _silent(api: Api, port: _Port) -> str:
    return f"the {api} port of n{port.node.node} does not answer; see supervisor.log"


def _essence(part: NodeFrame) -> object:
    """Return what a port must know of a node without delay."""
    state, process = part.group(), part.process
    raft = state and (state.leader, state.term, state.voters)
    is_full = part.snapshot and part.snapshot.wal.disk_full
    return part.node, process.state, process.starts, process.since_unix_ms, raft, is_full
