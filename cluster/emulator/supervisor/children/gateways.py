"""The gateways of etcd's and Kafka's APIs: one process for each node and API, which shares the fate of its node.

Theory of operation. In every turn of its loop, the supervisor makes each gateway match its node: the gateway gets a
process while the node has one, and that process is stopped while the node's is. So no verb and no fault needs to
know about gateways. A verb only waits at its end until they match (`settle`).

A gateway is a child like any other (`cluster.services.common.gateway_process`). On Linux the supervisor keeps its port bound,
so that the kernel gives it to nobody while the node is dead. It sends a frame only when something has changed that matters
to a gateway.
"""

import contextlib
import os
import resource
import signal
import socket
import subprocess
import time
from collections.abc import Container, Generator, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster import plugins
from cluster.common.files.endpoints import HOST, Api, Published
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.child import Child
from cluster.emulator.supervisor.children.forker import Launch
from cluster.emulator.supervisor.children.gateway_channel import (
    Lines,
    Order,
    Receipt,
    View,
    line_of,
)
from cluster.emulator.supervisor.children.port_trap import PortTrap
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.children.sidecars import RESTART_S
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.events import EventLog
from cluster.external.proxy.client_rules import ClientRule
from node.system import cluster_time
from node.system.processes import is_frozen, set_soft_limit
from node.system.sockets import CAN_RESERVE_PORTS

SETTLE_S: Final = 10.0
"""A gateway follows within milliseconds, but loading its code takes a second."""
EAGER_S: Final = 2.0
"""After a change, the gateways want frequent frames for this time, because more changes usually follow."""


class _Process:
    """One process of a gateway."""

    def __init__(self, child: Child, channel: socket.socket, life: int) -> None:
        self.child, self.channel, self.life = child, channel, life
        self.listens = self.is_stopped = self.is_killed = False
        self.is_replaced = False
        """Whether it was killed only to make way for a new process."""
        self.view: View | None = None
        self.rules: tuple[ClientRule, ...] = ()
        self.open_orders = 0
        """Orders without a receipt."""
        self.problem = ""
        self.unsent = b""
        self.ended_unix_ns = 0
        self._receipts = Lines(Receipt)
        self._files_max: int | None = None
        self._usual_files_max = 0

    def receive(self, ready: Container[object]) -> None:
        """Take the receipts."""
        has_news = self.channel.fileno() in ready or self.child.returncode is not None
        with contextlib.suppress(BlockingIOError):
            while has_news and not self.is_killed:
                self._read()

    def _read(self) -> None:
        try:
            received = self.channel.recv(1 << 16)
        except ConnectionResetError:
            received = b""
        if not received:  # only its exit closes the channel
            self.kill()
        for receipt in self._receipts.feed(received):
            self.open_orders -= 1
            self.listens, self.problem = not receipt.problem, receipt.problem

    def order(
        self, view: View | None, rules: tuple[ClientRule, ...], *, drains: bool = False
    ) -> None:
        """Queue an `Order`."""
        self.view, self.rules = view or self.view, rules
        self.open_orders += 1
        self.unsent += line_of(Order(view, rules, drains))

    def flush(self) -> None:
        """Send what the socket takes."""
        if self.unsent:
            with contextlib.suppress(BlockingIOError, ConnectionError):  # `receive` sees the end
                self.unsent = self.unsent[self.channel.send(self.unsent) :]

    def suspend(self, wanted: bool) -> None:
        """Stop the process, or let it run."""
        if wanted != self.is_stopped:
            self.is_stopped = wanted
            self.child.send_signal(signal.SIGSTOP if wanted else signal.SIGCONT)

    def limit_files(self, soft: int | None) -> None:
        """Limit its descriptors. None: its own limit."""
        if soft != self._files_max:
            self._files_max = soft
            with contextlib.suppress(ProcessLookupError):
                pid, kind = self.child.pid, resource.RLIMIT_NOFILE
                self._usual_files_max = self._usual_files_max or set_soft_limit(pid, kind)
                set_soft_limit(pid, kind, soft or self._usual_files_max)

    def kill(self) -> None:
        """End the process. The starter reaps it."""
        self.is_killed = True
        self.child.send_signal(signal.SIGKILL)
        self.ended_unix_ns = self.ended_unix_ns or cluster_time.unix_ns()
        self.channel.close()


class _Port:
    """The gateway of one node."""

    def __init__(self, node: NodeProcess, number: int, run_dir: Path) -> None:
        self.node, self.number = node, number
        self.trap = PortTrap(run_dir, node.node)
        self.reserved: socket.socket | None = None
        self.process: _Process | None = None
        self.is_published = self.awaits_forker = False
        self.problem = ""
        """Why it cannot listen on its number."""
        self.failure = ""
        """Why its last process did not get as far as that."""
        self.life = 0
        """The life of the node for which a process was last requested."""
        self.retry_at = 0.0
        self.down_since_ns = 0
        """See `cluster.services.common.gateway_process.GatewayProcess`."""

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

    @property
    def is_late(self) -> bool:
        """Whether its node runs, and it does not listen."""
        listens = self.process is not None and self.process.listens and not self.process.is_killed
        return self.node.state is ProcessState.RUNNING and not listens

    def is_settled(self) -> bool:
        """Tell whether it matches its node. One that waits for its restart cannot do better."""
        process = self.process
        if process is None:
            return not self.awaits_forker
        if process.is_killed:
            return False
        if self.node.state is ProcessState.FROZEN:
            return is_frozen(process.child.pid)
        return process.listens and not process.open_orders

    def close(self) -> None:
        """End the gateway, and give its port up."""
        if self.process is not None:
            self.process.kill()
            self.process.child.end()
        self.trap.end_outage(self.number)
        if self.reserved is not None:
            self.reserved.close()


class _Gateway:
    """The gateways of one API."""

    def __init__(
        self, api: Api, first: int, run_dir: Path, events: EventLog, starter: Starter
    ) -> None:
        self.api = api
        self.ports: dict[int, _Port] = {}
        self.rules: tuple[ClientRule, ...] = ()
        self._first, self._run_dir, self._events = first, run_dir, events
        self._starter, self._module = starter, plugins.gateway_of(api)
        self._variables = {"GRPC_VERBOSITY": os.environ.get("GRPC_VERBOSITY", "NONE")}
        self._view: View | None = None
        self._published = Published()

    def open(self) -> None:
        """Begin to load the code, so that a gateway starts within milliseconds."""
        self._starter.preload(self._module, self._run_dir, self._variables)

    def step(
        self, nodes: Mapping[int, NodeProcess], frame: ClusterFrame, ready: Container[object]
    ) -> None:
        """Make the gateways match the nodes."""
        for node in self.ports.keys() - nodes.keys():
            self.ports.pop(node).close()
        for node in nodes.keys() - self.ports.keys():
            self.ports[node] = _Port(
                nodes[node], self._first and self._first + node - 1, self._run_dir
            )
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
                self._start_if_due(port, frame)
            if port.process is not None and not port.process.is_killed:
                self._follow(port, port.process, self._view)
        self._publish()

    def _check(self, port: _Port, process: _Process, ready: Container[object]) -> None:
        """End a process whose node has ended, and forget one that has ended."""
        is_wanted = port.node.lives(process.life)
        if not is_wanted and not process.is_killed:
            process.kill()
        process.receive(ready)
        if process.listens:
            port.is_published, port.problem, port.failure = True, "", ""
        elif process.problem:
            port.problem = process.problem
        if process.child.returncode is not None:
            process.kill()
            port.process, port.down_since_ns = None, process.ended_unix_ns
            if is_wanted and not (port.problem or process.is_replaced):
                text = f"{_name(self.api, port)} {process.child.describe_end()}"
                port.failure = text if process.child.has_failed and not process.listens else ""
                self._tell(port, f"{text}; restarting it")

    def _tell(self, port: _Port, text: str) -> None:
        self._events.add("gateway", text, cause="system", node=port.node.node)

    def _awaits_session(self, node: NodeProcess, frame: ClusterFrame) -> bool:
        """As in Kafka, a restarted broker serves nobody while the session of its last process lasts."""
        if self.api != "kafka" or frame.brokers is None or node.starts <= 1:
            return False
        lives = {part.node: part.process.starts for part in frame.nodes}
        return node.node in frame.brokers.dead or lives.get(node.node) != node.starts

    def _start_if_due(self, port: _Port, frame: ClusterFrame) -> None:
        node, now = port.node, time.monotonic()
        port.awaits_forker = False
        if port.reserved is None:
            return
        if not CAN_RESERVE_PORTS:
            port.reserved.close()  # it has only chosen the number
        if node.state is not ProcessState.RUNNING or self._awaits_session(node, frame):
            port.is_published = True
            port.trap.step(port.number)
        elif self._starter.is_loading(self._module):
            port.awaits_forker = True
        elif node.starts != port.life or now >= port.retry_at:
            port.life, port.retry_at = node.starts, now + RESTART_S
            port.trap.end_outage(port.number)
            try:
                port.process = self._start(node, port.down_since_ns)
            except OSError as error:
                port.failure = f"{_name(self.api, port)} cannot start: {error.strerror}"
                self._tell(port, port.failure)

    def _start(self, node: NodeProcess, down_since_ns: int) -> _Process:
        arguments = str(self._run_dir), str(os.getpid()), str(node.node), str(down_since_ns)
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as undo:
            undo.callback(ours.close)
            streams, name = (theirs.fileno(), 1, subprocess.PIPE), f"{self.api}-n{node.node}"
            launch = Launch(self._module, arguments, streams, variables=self._variables, name=name)
            child = self._starter.start(launch)
            undo.pop_all()
        ours.setblocking(False)
        return _Process(child, ours, node.starts)

    def _follow(self, port: _Port, process: _Process, view: View) -> None:
        node = port.node
        is_paused = node.state is ProcessState.FROZEN
        port.is_published |= is_paused
        # A frozen gateway gets no views: at its thaw they would be old. It does get its faults.
        is_behind = view is not process.view and not is_paused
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
        late = tuple(node for node, x in ports if x.is_late)
        numbers = {node: x.number for node, x in ports if x.is_published}
        now = Published(numbers, next(problems, ""), late)
        if now != self._published:
            with contextlib.suppress(OSError):  # the next turn tries again
                now.write(self._run_dir, self.api)
                self._published = now


class Gateways:
    """All gateways of one supervisor. Main thread."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        nodes: Mapping[int, NodeProcess],
        events: EventLog,
        starter: Starter,
    ) -> None:
        self.run_dir, self._nodes = run_dir, nodes
        self._gateways = [
            _Gateway(api, getattr(spec, f"{api}_port"), run_dir, events, starter)
            for api in spec.apis
            if spec.kind.needs_ports
        ]
        self._frame: ClusterFrame | None = None
        self._essence: object = None
        self._uptimes: dict[tuple[int, int], int] = {}
        """By node and pid, the time of the newest status that was taken."""
        self._eager_until = 0.0

    def open(self) -> None:
        """Prepare the start of the gateways. `step` starts them."""
        for gateway in self._gateways:
            gateway.open()

    @property
    def failures(self) -> dict[str, str]:
        """By API: why one of its gateways did not start."""
        return {api: port.failure for api, port in self._each() if port.failure}

    @property
    def descriptors(self) -> set[int]:
        """What `step` waits for."""
        processes = (port.process for _, port in self._each() if port.process)
        return {process.channel.fileno() for process in processes} - {-1}

    @property
    def are_eager(self) -> bool:
        """Whether the gateways expect news, and so need frequent frames."""
        return time.monotonic() < self._eager_until

    def see(self, frame: ClusterFrame) -> None:
        """Take a frame. The gateways get it if it has news for them.

        A verb passes the newest statuses, and the regular frame after it may show an earlier instant. Such a frame
        is passed over, or a gateway would forget a leader that it has already served with.
        """
        if not self._gateways:
            return
        statuses = (part.snapshot for part in frame.nodes if part.snapshot)
        uptimes = {(status.node, status.pid): status.uptime_ns for status in statuses}
        if any(at < self._uptimes.get(process, 0) for process, at in uptimes.items()):
            self._eager_until = time.monotonic() + EAGER_S
            return
        self._uptimes = uptimes
        parts = [_essence(part) for part in frame.nodes]
        timing = frame.hardware, frame.knobs and (frame.knobs.election_ms_min, frame.knobs.slow)
        essence = parts, frame.in_service(), frame.brokers, timing
        alive = sum(part.process.state.alive for part in frame.nodes)
        is_expiring = frame.brokers is not None and frame.brokers.silent
        if (
            essence != self._essence
            or is_expiring
            or len(frame.as_last_reported().following()) < alive
        ):
            self._eager_until = time.monotonic() + EAGER_S
        if essence != self._essence:
            self._essence, self._frame = essence, replace(frame.slimmed(1), events=())

    def step(self, ready: Container[object] = (), learners: Container[int] = ()) -> None:
        """Make the gateways match the nodes. `ready` has the `descriptors` that are readable.

        `learners` are no brokers, so they have no Kafka gateway.
        """
        if self._frame is not None:
            for gateway in self._gateways:
                nodes = self._nodes
                if learners and gateway.api == "kafka":
                    nodes = {node: x for node, x in nodes.items() if node not in learners}
                gateway.step(nodes, self._frame, ready)

    def share(self, rules: Iterable[ClientRule]) -> None:
        """Set the standing faults. A gateway that starts or thaws later gets them first. Then call `settle`."""
        standing = tuple(rules)
        for gateway in self._gateways:
            gateway.rules = standing

    def drain(self) -> None:
        """Let the running gateways finish what their clients no longer wait for. Then call `settle`."""
        for gateway in self._gateways:
            for process in (port.process for port in gateway.ports.values()):
                if process and process.listens and not (process.is_killed or process.is_stopped):
                    process.order(None, gateway.rules, drains=True)

    def restart(self, api: Api) -> None:
        """Replace the processes of an API's gateways, which forget all that they knew. Then call `settle`."""
        for its_api, port in self._each():
            if its_api == api and port.process is not None:
                port.process.is_replaced, port.retry_at = True, 0.0
                port.process.kill()

    def settle(self) -> Generator[None, None, list[str]]:
        """Wait until every gateway matches its node, and has its view and faults. Return those that do not."""
        deadline = time.monotonic() + SETTLE_S
        while self._gateways:
            yield  # the loop calls `step`
            late = [_silent(api, port) for api, port in self._each() if not port.is_settled()]
            if not late or time.monotonic() > deadline:
                return late + list(self.failures.values())
        return []

    def close(self) -> None:
        """End all gateways."""
        for _, port in self._each():
            port.close()

    def _each(self) -> list[tuple[Api, _Port]]:
        return [(each.api, port) for each in self._gateways for port in each.ports.values()]


def _name(api: Api, port: _Port) -> str:
    return f"the {api} gateway of n{port.node.node}"


def _silent(api: Api, port: _Port) -> str:
    return f"{_name(api, port)} does not answer; see supervisor.log"


def _essence(part: NodeFrame) -> object:
    """Return what a gateway must know of a node without delay."""
    state, process = part.group(), part.process
    raft = state and (state.leader, state.term, state.voters, state.learners)
    is_full = part.snapshot and part.snapshot.wal.disk_full
    return part.node, process.state, process.starts, process.since_unix_ms, raft, is_full
