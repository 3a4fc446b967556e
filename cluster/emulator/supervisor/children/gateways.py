"""The gateways of etcd's and Kafka's APIs: one process for each node and API, which shares the fate of its node.

Theory of operation. In every turn of its loop, the supervisor makes each gateway match its node: the gateway gets a
process while the node has one, and that process is stopped while the node's is. So no verb and no fault needs to
know about gateways. A verb only waits at its end until they match (`settle`).

A gateway is a child like any other (`cluster.services.common.gateway_process`). On Linux the supervisor keeps its port bound,
so that the kernel gives it to nobody while the node is dead. It sends a frame only when something has changed that matters
to a gateway.

The supervisor sends a gateway *orders* on its *channel*, and the gateway confirms each with a *receipt*. An order has the
*rules* of the active client faults, and may have a *view*: a frame of the cluster with the ports of all gateways.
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
from cluster.emulator.supervisor.children.installation import Installation
from cluster.emulator.supervisor.children.port_trap import PortTrap
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.children.sidecars import RESTART_S
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.events import EventLog
from cluster.external.proxy.client_rules import ClientRule
from node.console import say
from node.system import cluster_time
from node.system.processes import is_frozen, set_soft_limit
from node.system.sockets import CAN_RESERVE_PORTS

SETTLE_S: Final = 10.0
"""A gateway follows within milliseconds, but loading its code takes a second."""
EAGER_S: Final = 2.0
"""After a change, the gateways want frequent frames for this time, because more changes usually follow."""


class _Process:
    """One process of a gateway, with the supervisor's end of its channel."""

    def __init__(self, child: Child, channel: socket.socket, incarnation: int) -> None:
        self.child = child
        self.channel = channel
        self.incarnation = incarnation
        """The incarnation of the node that this process serves."""
        self.listens = False
        """Whether its last receipt said that it listens on its port."""
        self.is_stopped = False
        """Whether we have paused it with SIGSTOP."""
        self.is_killed = False
        self.is_replaced = False
        """Whether it was killed only to make way for a new process."""
        self.view: View | None = None
        self.rules: tuple[ClientRule, ...] = ()
        """`view` and `rules` are the last ones that were queued for it."""
        self.open_orders = 0
        """Orders without a receipt."""
        self.problem = ""
        """Why it cannot listen, from its last receipt."""
        self.unsent = b""
        """Encoded orders that the socket has not taken yet."""
        self.ended_unix_ns = 0
        self._receipts = Lines(Receipt)
        self._files_max: int | None = None
        self._usual_files_max = 0
        """The limit of descriptors with which it started; 0 until that is read. `_files_max` is the one that we have set."""

    def receive(self, ready: Container[object]) -> None:
        """Read all receipts that have arrived, if the channel is among the `ready` descriptors or the process has ended."""
        has_news = self.channel.fileno() in ready or self.child.returncode is not None
        # The loop ends when `_read` finds nothing more and raises, or finds the end of file and kills the process.
        with contextlib.suppress(BlockingIOError):
            while has_news and not self.is_killed:
                self._read()

    def _read(self) -> None:
        """Read from the channel once, and apply the receipts. Raises BlockingIOError if nothing has arrived."""
        try:
            received = self.channel.recv(1 << 16)
        except ConnectionResetError:
            received = b""
        if not received:  # end of file: the process is exiting
            self.kill()
        for receipt in self._receipts.feed(received):
            self.open_orders -= 1
            self.problem = receipt.problem
            self.listens = not receipt.problem

    def order(
        self, view: View | None, rules: tuple[ClientRule, ...], *, drains: bool = False
    ) -> None:
        """Queue an order for `flush`. A `view` of None keeps the last one. `drains` asks it to finish pending work."""
        self.view = view or self.view
        self.rules = rules
        self.open_orders += 1
        self.unsent += line_of(Order(view, rules, drains))

    def flush(self) -> None:
        """Send as much of the queued orders as the socket takes without blocking."""
        if self.unsent:
            # A broken connection needs no handling here, because `receive` notices it too.
            with contextlib.suppress(BlockingIOError, ConnectionError):
                sent_bytes = self.channel.send(self.unsent)
                self.unsent = self.unsent[sent_bytes:]

    def suspend(self, wanted: bool) -> None:
        """Pause the process if `wanted`, and otherwise resume it. A signal is sent only for a change."""
        if wanted != self.is_stopped:
            self.is_stopped = wanted
            self.child.send_signal(signal.SIGSTOP if wanted else signal.SIGCONT)

    def limit_files(self, soft: int | None) -> None:
        """Limit the process's descriptors. None restores the limit with which it started."""
        if soft == self._files_max:
            return
        self._files_max = soft
        with contextlib.suppress(ProcessLookupError):
            if not self._usual_files_max:  # without a value, the call only reads the limit
                self._usual_files_max = set_soft_limit(self.child.pid, resource.RLIMIT_NOFILE)
            set_soft_limit(self.child.pid, resource.RLIMIT_NOFILE, soft or self._usual_files_max)

    def kill(self) -> None:
        """Kill the process, close its channel, and note the time of the first call. `Starter` reaps the process later."""
        self.is_killed = True
        self.child.send_signal(signal.SIGKILL)
        self.ended_unix_ns = self.ended_unix_ns or cluster_time.unix_ns()
        self.channel.close()


class _Gateway:
    """The gateway of one node for one API: its TCP port, and its process if it has one."""

    def __init__(self, node: NodeProcess, port: int, run_dir: Path) -> None:
        self.node = node
        self.port = port
        self.trap = PortTrap(run_dir, node.node)
        """Lets a test detect that a client calls the port while the gateway is down."""
        self.reserved: socket.socket | None = None
        """A socket that is bound to the port, so that no other program gets the port."""
        self.process: _Process | None = None
        self.is_published = False
        """Whether clients may be told its port."""
        self.awaits_forker = False
        """Whether its start waits until the forker has loaded the gateway's code."""
        self.problem = ""
        """Why it cannot listen on its port."""
        self.failure = ""
        """Why its last process failed before it tried to listen."""
        self.incarnation = 0
        """The incarnation of the node for which a process was last requested."""
        self.retry_at = 0.0
        """The earliest monotonic time of the next attempt to bind the port or to start a process."""
        self.down_since_ns = 0
        """The Unix time at which its last process ended, which the next process is told; 0 before the first."""

    def reserve(self) -> None:
        """Bind the port, or any free one if it is 0, so that no other program takes it. A failure is stored in `problem`."""
        reserved = socket.socket()
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reserved.bind((HOST, self.port))
        except (OSError, OverflowError) as error:
            reserved.close()
            self.problem = error.args[-1]  # the message, without an errno
            self.retry_at = time.monotonic() + RESTART_S
        else:
            self.reserved = reserved
            _, self.port = reserved.getsockname()
            self.problem = ""

    @property
    def is_late(self) -> bool:
        """Whether the node runs, but the gateway does not listen."""
        listens = self.process is not None and self.process.listens and not self.process.is_killed
        return self.node.state is ProcessState.RUNNING and not listens

    def is_settled(self) -> bool:
        """Tell whether the gateway has caught up with its node: it is frozen with it, or listens and has confirmed all orders.

        A gateway without a process counts as settled, unless its start only waits for the forker.
        """
        process = self.process
        if process is None:
            return not self.awaits_forker
        if process.is_killed:  # but not reaped yet
            return False
        if self.node.state is ProcessState.FROZEN:
            return is_frozen(process.child.pid)
        return process.listens and not process.open_orders

    def close(self) -> None:
        """End the gateway's process, and release its port."""
        if self.process is not None:
            self.process.kill()
            self.process.child.end()
        self.trap.end_outage(self.port)
        if self.reserved is not None:
            self.reserved.close()


class _ApiGateways:
    """The gateways of one API."""

    def __init__(
        self, api: Api, first_port: int, run_dir: Path, events: EventLog, starter: Starter
    ) -> None:
        self.api = api
        self.gateways: dict[int, _Gateway] = {}
        self.rules: tuple[ClientRule, ...] = ()
        self._first_port = first_port
        """The port of n1; 0: each gateway takes any free port."""
        self._run_dir = run_dir
        self._events = events
        self._starter = starter
        self._module = plugins.gateway_of(api)
        """The module that a gateway's process runs."""
        self._foreign_python = ""
        """The interpreter of the other installation that runs the gateways, if there is one."""
        self._variables = {"GRPC_VERBOSITY": os.environ.get("GRPC_VERBOSITY", "NONE")}
        """Additions to a gateway's environment. They silence gRPC's own log, unless the user asks for it."""
        self._view: View | None = None
        self._published = Published()
        """What the file of ports, which clients read, says now."""

    def open(self, installation: Installation | None) -> None:
        """Have the gateway's code loaded in advance, so that a gateway later starts within milliseconds.

        With an `installation`, that one runs the gateways instead of this one.
        """
        if installation is not None:
            self._module = installation.name_of(self._module)
            self._foreign_python = installation.python
            say(f"the {self.api} gateways use the libraries of {installation.python}")
        self._starter.preload(self._module, self._run_dir, self._variables, installation)

    def step(
        self, nodes: Mapping[int, NodeProcess], frame: ClusterFrame, ready: Container[object]
    ) -> None:
        """Make the gateways match `nodes`: add, start, pause or end them, send them the frame, and publish their ports.

        `ready` has the descriptors that are readable.
        """
        for node in self.gateways.keys() - nodes.keys():
            self.gateways.pop(node).close()
        for node in nodes.keys() - self.gateways.keys():
            port = self._first_port + node - 1 if self._first_port else 0
            self.gateways[node] = _Gateway(nodes[node], port, self._run_dir)
        for gateway in self.gateways.values():
            if gateway.reserved is None and time.monotonic() >= gateway.retry_at:
                gateway.reserve()
        ports = {node: gateway.port for node, gateway in self.gateways.items() if gateway.reserved}
        # `_follow` compares views by identity, so make a new one only for a change.
        if self._view is None or self._view.frame is not frame or self._view.numbers != ports:
            self._view = View(frame, ports)
        for gateway in self.gateways.values():
            if gateway.process is not None:
                self._check(gateway, gateway.process, ready)
            if gateway.process is None:
                self._start_if_due(gateway, frame)
            if gateway.process is not None and not gateway.process.is_killed:
                self._follow(gateway, gateway.process, self._view)
        self._publish()

    def _check(self, gateway: _Gateway, process: _Process, ready: Container[object]) -> None:
        """Read a process's receipts, and kill it if its node has ended. Once it is reaped, report any unexpected end."""
        is_wanted = gateway.node.is_alive_as(process.incarnation)
        if not is_wanted and not process.is_killed:
            process.kill()
        process.receive(ready)
        if process.listens:
            gateway.is_published = True
            gateway.problem = ""
            gateway.failure = ""
        elif process.problem:
            gateway.problem = process.problem
        if process.child.returncode is None:
            return
        process.kill()  # closes the channel, and notes the time
        gateway.process = None
        gateway.down_since_ns = process.ended_unix_ns
        has_ended_unexpectedly = is_wanted and not gateway.problem and not process.is_replaced
        if has_ended_unexpectedly:
            text = f"{_name(self.api, gateway)} {process.child.describe_end()}"
            # Only an error before it listened counts as a failed start.
            gateway.failure = text if process.child.has_failed and not process.listens else ""
            self._add_event(gateway, f"{text}; restarting it")

    def _add_event(self, gateway: _Gateway, text: str) -> None:
        self._events.add("gateway", text, cause="system", node=gateway.node.node)

    def _awaits_session(self, node: NodeProcess, frame: ClusterFrame) -> bool:
        """Tell whether a restarted Kafka broker must wait. As in Kafka, it serves nobody until its old session has expired."""
        # At its first start, a node has no old session.
        if self.api != "kafka" or frame.brokers is None or node.starts <= 1:
            return False
        starts = {node_frame.node: node_frame.process.starts for node_frame in frame.nodes}
        frame_predates_restart = starts.get(node.node) != node.starts
        return frame_predates_restart or node.node in frame.brokers.dead

    def _start_if_due(self, gateway: _Gateway, frame: ClusterFrame) -> None:
        """Start a gateway's process if its node runs. After a failure, wait for `RESTART_S` or the node's next start."""
        node = gateway.node
        now = time.monotonic()
        gateway.awaits_forker = False
        if gateway.reserved is None:
            return
        if not CAN_RESERVE_PORTS:  # on this system, binding only served to choose a free port
            gateway.reserved.close()
        if node.state is not ProcessState.RUNNING or self._awaits_session(node, frame):
            # The gateway stays down for now. Clients are still told its port, as they would know a dead server's.
            gateway.is_published = True
            gateway.trap.step(gateway.port)
        elif self._starter.is_loading(self._module):
            gateway.awaits_forker = True
        elif node.starts != gateway.incarnation or now >= gateway.retry_at:
            gateway.incarnation = node.starts
            gateway.retry_at = now + RESTART_S
            gateway.trap.end_outage(gateway.port)
            try:
                gateway.process = self._start(node, gateway.down_since_ns)
            except OSError as error:
                gateway.failure = f"{_name(self.api, gateway)} cannot start: {error.strerror}"
                self._add_event(gateway, gateway.failure)

    def _start(self, node: NodeProcess, down_since_ns: int) -> _Process:
        """Start the process of a node's gateway, with a new channel as its stdin. Raises OSError."""
        arguments = str(self._run_dir), str(os.getpid()), str(node.node), str(down_since_ns)
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as undo:
            undo.callback(ours.close)
            # stdin is the channel, stdout is ours, and stderr is a pipe from which `Child` learns the cause of a crash.
            streams = (theirs.fileno(), 1, subprocess.PIPE)
            name = f"{self.api}-n{node.node}"
            launch = Launch(
                self._module,
                arguments,
                streams,
                variables=self._variables,
                name=name,
                foreign_python=self._foreign_python,
            )
            child = self._starter.start(launch)
            undo.pop_all()  # it has started, so keep our end open
        ours.setblocking(False)
        return _Process(child, ours, node.starts)

    def _follow(self, gateway: _Gateway, process: _Process, view: View) -> None:
        """Send a live process the newest view and rules, and pause it and limit its descriptors like its node."""
        node = gateway.node
        is_frozen_node = node.state is ProcessState.FROZEN
        if is_frozen_node:
            # It cannot report that it listens, but clients must still learn its port.
            gateway.is_published = True
        if not process.unsent:  # do not pile up orders behind a full socket
            # A frozen gateway gets only rules, because views would be old when it resumes. The first order must have
            # a view, and a view is sent only once it includes the gateway's own node.
            needs_view = view is not process.view and not is_frozen_node
            if needs_view and any(node_frame.node == node.node for node_frame in view.frame.nodes):
                process.order(view, self.rules)
            elif process.view is not None and self.rules != process.rules:
                process.order(None, self.rules)
        process.flush()
        process.suspend(node.is_suspended)
        if process.listens:
            process.limit_files(node.soft_limit(resource.RLIMIT_NOFILE))

    def _publish(self) -> None:
        """Write the file from which clients learn the gateways' ports, if its content has changed."""
        gateways = sorted(self.gateways.items())
        ports = {node: gateway.port for node, gateway in gateways if gateway.is_published}
        problems = (
            f"port {gateway.port} for n{node}: {gateway.problem}"
            for node, gateway in gateways
            if gateway.problem
        )
        late = tuple(node for node, gateway in gateways if gateway.is_late)
        published = Published(ports, next(problems, ""), late)
        if published != self._published:
            with contextlib.suppress(OSError):  # the next turn tries again
                published.write(self._run_dir, self.api)
                self._published = published


class Gateways:
    """All gateways of one supervisor, for all APIs. Used only on the main thread."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        nodes: Mapping[int, NodeProcess],
        events: EventLog,
        starter: Starter,
    ) -> None:
        self.run_dir = run_dir
        self._nodes = nodes
        self._apis = [
            _ApiGateways(api, getattr(spec, f"{api}_port"), run_dir, events, starter)
            for api in spec.apis
            if spec.kind.needs_ports
        ]
        self._frame: ClusterFrame | None = None
        """The last frame that had news for the gateways."""
        self._essentials: object = None
        """What matters to the gateways in `_frame`. It is only compared."""
        self._uptimes: dict[tuple[int, int], int] = {}
        """By node and pid, the uptime in the newest status so far. `see` recognizes an older frame by it."""
        self._eager_until = 0.0
        """The monotonic time until which `are_eager` is true."""

    def open(self, installations: Mapping[Api, Installation]) -> None:
        """Prepare the start of the gateways. `step` starts them, in this installation unless `installations` has their API."""
        for api_gateways in self._apis:
            api_gateways.open(installations.get(api_gateways.api))

    @property
    def failures(self) -> dict[str, str]:
        """By API: why one of its gateways did not start."""
        return {api: gateway.failure for api, gateway in self._all() if gateway.failure}

    @property
    def descriptors(self) -> set[int]:
        """The channels on which the supervisor's loop waits for receipts, without closed ones (number -1)."""
        processes = (gateway.process for _, gateway in self._all() if gateway.process)
        return {process.channel.fileno() for process in processes} - {-1}

    @property
    def are_eager(self) -> bool:
        """Whether the gateways expect news, and so need frequent frames."""
        return time.monotonic() < self._eager_until

    def see(self, frame: ClusterFrame) -> None:
        """Keep a frame for the next `step` if it has news for the gateways, and ask for frequent frames while more is likely.

        A frame with older statuses than the last one is ignored, or a gateway could forget a leader that it already
        uses. That happens because a command passes the newest statuses, and the next regular frame may show an
        earlier instant.
        """
        if not self._apis:
            return
        statuses = [node_frame.snapshot for node_frame in frame.nodes if node_frame.snapshot]
        uptimes = {(status.node, status.pid): status.uptime_ns for status in statuses}
        is_older = any(
            uptime < self._uptimes.get(process, 0) for process, uptime in uptimes.items()
        )
        if is_older:
            self._eager_until = time.monotonic() + EAGER_S
            return
        self._uptimes = uptimes
        essentials = _essentials_of(frame)
        has_changed = essentials != self._essentials
        if has_changed or _will_change_soon(frame):
            self._eager_until = time.monotonic() + EAGER_S
        if has_changed:
            self._essentials = essentials
            # Keep the orders small: send only group 0, and no events.
            self._frame = replace(frame.slimmed(1), events=())

    def step(self, ready: Container[object] = (), learners: Container[int] = ()) -> None:
        """Make the gateways match the nodes. `ready` has the `descriptors` that are readable.

        The nodes in `learners` are not Kafka brokers, so they get no Kafka gateway.
        """
        if self._frame is not None:
            for api_gateways in self._apis:
                nodes = self._nodes
                if learners and api_gateways.api == "kafka":
                    nodes = {
                        node: process for node, process in nodes.items() if node not in learners
                    }
                api_gateways.step(nodes, self._frame, ready)

    def share(self, rules: Iterable[ClientRule]) -> None:
        """Set the client fault rules of all gateways, also of those that start later. `settle` waits until they apply."""
        standing = tuple(rules)
        for api_gateways in self._apis:
            api_gateways.rules = standing

    def drain(self) -> None:
        """Ask the running gateways to finish background work, such as late writes. `settle` waits for that."""
        for api_gateways in self._apis:
            for process in (gateway.process for gateway in api_gateways.gateways.values()):
                if process and process.listens and not (process.is_killed or process.is_stopped):
                    process.order(None, api_gateways.rules, drains=True)

    def restart(self, api: Api) -> None:
        """Kill an API's gateways, so that `step` at once starts new ones without state. `settle` waits for them."""
        for gateway_api, gateway in self._all():
            if gateway_api == api and gateway.process is not None:
                gateway.retry_at = 0.0
                gateway.process.is_replaced = True
                gateway.process.kill()

    def settle(self) -> Generator[None, None, list[str]]:
        """Yield until every gateway matches its node and has confirmed its orders, for at most `SETTLE_S`.

        Return an error text for each gateway that has not, and for each API whose gateway failed to start.
        """
        deadline = time.monotonic() + SETTLE_S
        while self._apis:  # without gateways, return at once
            yield  # meanwhile, the supervisor's loop calls `step`
            late = [
                _no_answer_text(api, gateway)
                for api, gateway in self._all()
                if not gateway.is_settled()
            ]
            if not late or time.monotonic() > deadline:
                return late + list(self.failures.values())
        return []

    def close(self) -> None:
        """End all gateways."""
        for _, gateway in self._all():
            gateway.close()

    def _all(self) -> list[tuple[Api, _Gateway]]:
        """Return every gateway with its API."""
        return [
            (api_gateways.api, gateway)
            for api_gateways in self._apis
            for gateway in api_gateways.gateways.values()
        ]


def _name(api: Api, gateway: _Gateway) -> str:
    return f"the {api} gateway of n{gateway.node.node}"


def _no_answer_text(api: Api, gateway: _Gateway) -> str:
    return f"{_name(api, gateway)} does not answer; see supervisor.log"


def _will_change_soon(frame: ClusterFrame) -> bool:
    """Tell whether a broker's session is expiring, or a living node follows no leader."""
    if frame.brokers is not None and frame.brokers.silent:
        return True
    alive = sum(node_frame.process.state.alive for node_frame in frame.nodes)
    return len(frame.as_last_reported().following()) < alive


def _essentials_of(frame: ClusterFrame) -> object:
    """Return a value that changes whenever the gateways need a new frame."""
    nodes = [_essentials_of_node(node_frame) for node_frame in frame.nodes]
    timers = (frame.knobs.election_ms_min, frame.knobs.slow) if frame.knobs else None
    return nodes, frame.in_service(), frame.brokers, frame.hardware, timers


def _essentials_of_node(node_frame: NodeFrame) -> object:
    """Return what a gateway must know of a node without delay: its process, its Raft state, and a full disk."""
    process = node_frame.process
    group = node_frame.group()
    raft = (group.leader, group.term, group.voters, group.learners) if group else None
    is_disk_full = node_frame.snapshot.wal.disk_full if node_frame.snapshot else None
    return node_frame.node, process.state, process.starts, process.since_unix_ms, raft, is_disk_full
