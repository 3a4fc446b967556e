"""The supervisor: one process per cluster, parent of its nodes.

    python -P -m cluster.emulator.supervisor.main --spec FILE|- --data-dir DIR --run-dir DIR
        [--lifeline-fd N] [--report-fd N] [--node-program JSON]

Its main thread has one poller. The poller waits for the control socket, frame subscriptions, the
nodes' admin lanes, the launcher's lifeline, and a pipe that signals write to (SIGCHLD among them).
Nothing in the loop blocks. Work that takes time is an `Operation`, and the loop runs one step of it
per turn.

If the supervisor dies, its children die too (`cluster.emulator.supervisor.children.starter`). The
supervisor stops its cluster cleanly on SIGTERM (`raftdeck down`), SIGINT or SIGHUP, and when a
launcher in the foreground dies. A detached supervisor keeps running after its launcher has ended.

Control (ROUTER, the layouts of `node/transport/admin`): `hello`, `spec`, `frame {fresh}`, `events {since}`,
`faults {since}`, `messages {since, watch_ms, fresh}`, `started {pid}` (from a sidecar),
`tune {options, unsafe, restart, step, caller}`, `roll {caller, stop}`, `load {figures, audits, stop}` (from the cluster's own load),
`clients {figures}` (from a test), `guests`, `add {count, logs, step}`, `act {action, selector, seed, step, options, caller}`, `mark {text, effect, step}`. The answer to a refused
request has the payload `{exit, text}`. Any request may name the pid of its `supervisor`, and another one refuses it. The supervisor counts the requests that it serves, refuses, or
cannot decode (`malformed`); `hello` returns these numbers. It publishes frames on an XPUB socket, see
`cluster.emulator.supervisor.observe.publisher`.
"""

import gc

if __name__ == "__main__":
    gc.disable()  # until the code is loaded, a collection finds next to nothing

import argparse
import contextlib
import os
import signal
import sys
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
import zmq

from cluster.common.exits import (
    CommandError,
    Exit,
    NoClusterError,
    OperationFailedError,
    UnfitEnvironmentError,
    UnsupportedFaultError,
    UsageError,
)
from cluster.common.files.known import STOPPING
from cluster.common.files.paths import (
    DATA_LOCK_FILE,
    DOWN_FILE,
    LOCK_FILE,
    control_path,
    frames_path,
)
from cluster.common.release import VERSION
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.kind.names import load_code
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.recording.schema import RecordedCommand
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.arguments import ActionRequest, integer, options, step, text
from cluster.emulator.supervisor.children.gateways import Gateways
from cluster.emulator.supervisor.children.processes import NodeProcess, NodeProgram
from cluster.emulator.supervisor.children.sidecars import sidecars_of
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.control import RESTARTED
from cluster.emulator.supervisor.dispatch import Dispatcher
from cluster.emulator.supervisor.events import EventLog, MessageEvents
from cluster.emulator.supervisor.gateway_tasks import run_gateway_task
from cluster.emulator.supervisor.hosts.connection import connect
from cluster.emulator.supervisor.hosts.homes import Hosts
from cluster.emulator.supervisor.inject.damage import put_back
from cluster.emulator.supervisor.inject.faults import Faults
from cluster.emulator.supervisor.inject.own_files import forget_earlier_run
from cluster.emulator.supervisor.inject.procedures import PROCEDURES
from cluster.emulator.supervisor.launch import start_failure
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.observe.abandoned import AbandonedTransactions
from cluster.emulator.supervisor.observe.messages import MessageCollector
from cluster.emulator.supervisor.observe.observer import Observer
from cluster.emulator.supervisor.observe.publisher import Publisher, recorder_of
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.emulator.supervisor.questions import relay_question
from cluster.emulator.supervisor.run_files import RunFiles
from cluster.emulator.supervisor.startup import (
    STOP_SIGNALS,
    catch_signals,
    check_descriptors,
    occupy_directories,
    parse_arguments,
    read_spec,
    report,
    reset_signals,
)
from cluster.emulator.supervisor.tuning import Tuning
from cluster.external.tracer.host_disk import forget_unsynced
from node.console import say
from node.exits import NodeExit
from node.process.assertions import NO_ASSERTIONS
from node.system import cluster_time
from node.system.channels import channel_endpoint
from node.system.descriptors import of_node
from node.transport.admin import (
    MESSAGE_BYTES_MAX,
    TOO_LATE,
    AdminPool,
    Malformed,
    Reply,
    Request,
    decode_request,
    encode_reply,
)
from node.transport.admission import CLIENTS_SHARE, Admission
from node.transport.tcp import make_key

LOOK_NS_WATCHED: Final = 100_000_000
LOOK_NS_WITH_NOTES: Final = 400_000_000
LOOK_NS_ALONE: Final = 1_000_000_000
FEW_GROUPS: Final = 32
"""Up to this number, frames are cheap, so a busy supervisor spends its time on the notes of messages."""
MANY_NODES: Final = 6
"""With more nodes the supervisor asks half as often: 75 times a second for 15 nodes."""
WRITE_S: Final = 0.004
"""A frame is made this long after an instant. By then most nodes have sent their status."""
SHARE_MAX: Final = 0.25
"""Maximum share of a core for making frames. 11 nodes with one group each need 0.03."""
ANSWER_S: Final = 0.025
"""How long a frame waits for the nodes' statuses. If one is later, the frame shows an older instant."""
STEP_MS: Final = 5
"""How often the loop steps waiting operations if nothing else wakes it."""
OPERATIONS_MAX: Final = 64
"""Most operations at the same time. The supervisor refuses more."""
REQUESTS_PER_TURN: Final = 32
LINGER_MS: Final = 500
"""How long the supervisor waits at its end until its last reply is sent."""


@dataclass(slots=True)
class _Pending:
    """A request whose operation has not ended."""

    client: bytes
    number: int
    operation: Operation
    verb: str


class Supervisor:
    """The supervisor of one cluster. It exists only while the process holds both locks."""

    def __init__(
        self, spec: ClusterSpec, run_dir: Path, program: NodeProgram, starter: Starter
    ) -> None:
        self._spec = spec
        self._run_dir = run_dir
        self._program, self._starter = program, starter
        self._locks = (run_dir / LOCK_FILE, spec.data_dir / DATA_LOCK_FILE)
        """If both files are deleted, no command can find this cluster, so it stops."""
        self._run_files = RunFiles(run_dir, spec.apis)
        self._events = EventLog()
        self._hosts = Hosts(spec, run_dir) if spec.on else None
        self._processes = {n: self._new_process(spec, n) for n in spec.node_ids}
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._control = self._context.socket(zmq.ROUTER)
        self._frames = self._context.socket(zmq.XPUB)
        endpoints = {n: channel_endpoint(run_dir, n, "admin") for n in spec.node_ids}
        self._pool = AdminPool(self._context, endpoints)
        self._observer = Observer(spec, self._processes, self._pool, self._events, run_dir)
        self._ports = ports = Gateways(spec, run_dir, self._processes, self._events, starter)
        self._operations = Operations(
            spec, self._processes, self._observer, self._events, ports, program=program
        )
        self._members = Members(spec, self._operations, self._add_node, self._remove_node)
        self._faults = Faults(self._operations, self._members, run_dir, PROCEDURES)
        self._dispatcher = Dispatcher(self._operations, self._members, self._faults)
        self._abandoned = AbandonedTransactions(
            lambda: self._observer.frame(os.getpid()), self._faults.endpoints
        )
        self._supervision = self._operations.supervision
        self._messages = MessageCollector(
            self._processes,
            self._observer.tell,
            self._faults.begun,
            self._supervision.describe,
        )
        self._observer.on_report = self._messages.take
        self._message_events = MessageEvents(
            self._events, spec.groups, self._operations.fresh_frame
        )
        self._messages.log.on_rare = self._message_events.take
        recorder = recorder_of(spec)
        self._publisher = Publisher(self._frames, self._observer, self._events, recorder)
        self._publisher.on_frame = ports.see
        self._publisher.messages = self._messages.log
        self._sidecars = sidecars_of(spec, run_dir, self._events, starter)
        self._tuning = Tuning(self._dispatcher, self._members, run_dir, starter)
        self._poller = zmq.Poller()
        self._signals = -1
        self._lifelines: set[int] = set()
        self._pending: deque[_Pending] = deque()
        self._next_poll_s = 0.0
        self._spent_s = 0.0
        self._polled_s: float | None = None
        self._leaving: Operation | None = None
        self._frames_in = 0
        self._malformed = 0
        self._refused = 0
        self._unsent = 0
        self._changes = 0
        """Requests that may have changed the cluster. A lesson notices by it that somebody stepped in."""
        self._admission: Admission | None = None

    # --- begin and end ----------------------------------------------------------------

    def open(self) -> None:
        """Bind the sockets and start every node."""
        sockets = (
            (self._control, control_path(self._run_dir)),
            (self._frames, frames_path(self._run_dir)),
        )
        for socket, path in sockets:
            socket.set(zmq.LINGER, LINGER_MS)
            socket.set(zmq.MAXMSGSIZE, MESSAGE_BYTES_MAX)
            socket.set(zmq.SNDHWM, 64)
            if socket is self._control:
                socket.set(zmq.ROUTER_MANDATORY, 1)  # a failed send raises an error
            socket.bind(f"ipc://{path}")
            self._poller.register(socket, zmq.POLLIN)
        guarded = [(socket, path, CLIENTS_SHARE) for socket, path in sockets]
        self._admission = Admission(
            self._context, guarded, say, lambda: of_node(len(self._processes))
        )
        for socket in self._pool.sockets():
            self._poller.register(socket, zmq.POLLIN)
        if self._spec.tcp_port:
            make_key(self._spec.data_dir)
        self._supervision.follow_network(self._spec)
        self._supervision.open()
        self._ports.open()  # first, because they load the most code
        for node in self._spec.node_ids:
            put_back(self._spec.node_dir(node))
            if doubt := forget_earlier_run(self._spec.node_dir(node)):
                text = f"the files of {self._spec.names(node)} are in doubt: {doubt}"
                self._operations.events.add("doubt", text, cause="system", node=node)
            self._operations.begin(node, "system")
        if self._spec.names.zero and not self._spec.on:
            self._link_name(self._spec.names.zero)

    def _link_name(self, node: int) -> None:
        """Let the name that commands print for a node lead to its directory."""
        link = self._spec.data_dir / self._spec.names(node)
        try:
            if link.is_symlink():
                link.unlink()
            link.symlink_to(self._spec.node_dir(node).name)
        except OSError as error:
            say(f"cannot make the link {link}: {error.strerror}")

    def watch(self, signals: int, *lifelines: int) -> None:
        """Wait for the pipe of `catch_signals`, and stop the cluster when a lifeline reaches end of file."""
        self._signals, self._lifelines = signals, set(lifelines)

    def run(self) -> None:
        """Serve until the cluster has ended. When this returns, no node is running."""
        self._spent_s = time.thread_time()  # the start is no cost of the first frame
        while not self._turn():
            pass
        self._observer.receive()  # the nodes' last notes

    def close(self) -> None:
        """Kill nodes that still run after a failure, and close the sockets."""
        self._ports.close()
        self._tuning.close()
        for sidecar in self._sidecars:
            sidecar.close()
        for process in self._processes.values():
            process.kill()
        deadline = time.monotonic() + 5
        while any(p.alive for p in self._processes.values()) and time.monotonic() < deadline:
            time.sleep(0.005)
            for process in self._processes.values():
                process.reap()
        if self._hosts is not None:
            self._hosts.close()
        self._faults.close()
        for node in self._operations.damaged:
            put_back(self._spec.node_dir(node))
        for node in self._processes:
            with contextlib.suppress(OSError):  # the next start removes it
                forget_unsynced(self._spec.node_dir(node))
        self._messages.close()
        self._supervision.close()
        self._publisher.close()
        if self._admission is not None:
            self._admission.close()
        self._pool.close()
        self._control.close()
        self._frames.close()
        self._context.term()

    # --- one turn ---------------------------------------------------------------------

    def _turn(self) -> bool:
        """Wait for the next event and handle it. Return True when the cluster has ended."""
        self._watch_descriptors()
        ready = dict(self._poller.poll(self._timeout_ms()))
        self._supervision.step()
        self._starter.receive(ready)
        signals = set(os.read(self._signals, 1 << 16) if self._signals in ready else b"")
        if signal.SIGCHLD in signals:
            self._reap_children()
        self._observer.receive(ready)
        if self._publisher.take_subscriptions():
            self._next_poll_s = 0.0
        self._take_requests()
        if stops := signals & STOP_SIGNALS:
            self._leave(self._down_reason() or f"it got {signal.Signals(min(stops)).name}")
        for lifeline in self._lifelines & ready.keys():
            self._read_lifeline(lifeline)
        if self._ports.are_eager:
            self._next_poll_s = min(self._next_poll_s, time.monotonic() + 2 * LOOK_NS_WATCHED / 1e9)
        if time.monotonic() >= self._next_poll_s:
            if not any(path.exists() for path in self._locks):
                self._leave("its data directory and its run directory were removed")
            elif self._leaving is None and (loss := self._run_files.loss(self._processes)):
                say(STOPPING + loss)
                self._leave(loss)
            for sidecar in self._sidecars:
                sidecar.step()
            self._ask()
        self._messages.step()
        self._message_events.step()
        self._publish_when_answered()
        self._members.step()
        self._faults.step()
        self._tuning.step()
        self._step()
        self._ports.step(ready, self._members.spec.learners)
        self._publisher.publish_events()
        return self._step_leaving()

    def _timeout_ms(self) -> int:
        if self._messages.has_work:
            return 0
        if self._pending or self._leaving is not None or not self._faults.next_ns:
            return STEP_MS
        due = min(self._next_poll_s, self._faults.next_ns / 1e9)
        if self._polled_s is not None:
            due = min(due, self._polled_s + ANSWER_S)
        return max(0, int((due - time.monotonic()) * 1000) + 1)

    def _watch_descriptors(self) -> None:
        """Register new descriptors with the poller, and remove closed ones."""
        readers = self._ports.descriptors | self._starter.descriptors | self._lifelines
        wanted = (
            dict.fromkeys({self._signals, *readers}, zmq.POLLIN) | self._supervision.descriptors
        )
        present = {s: flags for s, flags in self._poller.sockets if isinstance(s, int)}
        for descriptor in present.keys() - wanted.keys():
            self._poller.unregister(descriptor)
        for descriptor, flags in wanted.items() - present.items():
            self._poller.register(descriptor, flags)

    def _reap_children(self) -> None:
        self._starter.reap()
        self._supervision.step()  # a host's last report comes before its end
        for process in self._processes.values():
            self._reap(process)
        if self._hosts is not None and self._leaving is None:
            for node in self._hosts.returned():
                self._operations.begin(node, "system")
        for sidecar in self._sidecars:
            sidecar.step()

    def _reap(self, process: NodeProcess) -> None:
        if (exited := process.reap()) is None:
            return
        if not self._spec.kind.lacks("messages"):
            self._messages.ended(process, self._spec.names)
        is_declared = exited.code == NodeExit.DECLARED_EXIT and process.cause == "system"
        if not is_declared or self._leaving is not None or process.node in self._operations.damaged:
            self._operations.report_end(process)
        elif why := self._supervision.prepare_restart(
            process.node, self._program, self._faults.begun
        ):
            self._operations.report_end(process, remark=why)
        else:
            self._operations.revive(process)

    def _ask(self) -> None:
        """Check all nodes. A frame follows when they have sent their status for the newest instant.

        Frames never take more than `SHARE_MAX` of a core. With very many active groups on many nodes,
        there are fewer frames. With `FEW_GROUPS`, the time for notes of messages makes no status late.
        """
        now, spent = time.monotonic(), time.thread_time()
        is_watched = self._publisher.watched or self._ports.are_eager
        interval_ns = LOOK_NS_WATCHED if is_watched else LOOK_NS_ALONE
        if is_watched and len(self._processes) > MANY_NODES:
            interval_ns *= 2
        while interval_ns / 1e9 < (spent - self._spent_s) / SHARE_MAX:
            interval_ns *= 2
        if self._messages.is_watched and self._spec.groups <= FEW_GROUPS:
            interval_ns = min(interval_ns, LOOK_NS_WITH_NOTES if is_watched else LOOK_NS_ALONE)
        next_ns = (time.monotonic_ns() // interval_ns + 1) * interval_ns
        self._next_poll_s = next_ns / 1e9 + WRITE_S
        self._spent_s = spent
        self._polled_s = now
        self._observer.poll_status(interval_ns)
        for process in self._processes.values():
            process.log.rotate()

    def _publish_when_answered(self) -> None:
        """Publish the frame when every running node has sent its status, or when the wait is over."""
        polled = self._polled_s
        if polled is None:
            return
        late = time.monotonic() >= polled + ANSWER_S
        if not late and any(
            self._observer.awaited(process.node)
            for process in self._processes.values()
            if process.state is ProcessState.RUNNING
        ):
            return
        self._polled_s = None
        self._publisher.publish()
        self._abandoned.step()

    # --- requests ---------------------------------------------------------------------

    def _take_requests(self) -> None:
        for _ in range(REQUESTS_PER_TURN):
            try:
                parts = self._control.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            self._frames_in += 1
            try:
                if len(parts) != 2:
                    raise Malformed(f"invalid request with {len(parts) - 1} parts")
                request = decode_request(parts[1])
            except Malformed:
                self._malformed += 1
                continue
            try:
                self._serve(parts[0], request)
            except CommandError as error:
                self._refuse(parts[0], request.number, error)

    def _serve(self, client: bytes, request: Request) -> None:
        """Answer at once, or begin an operation that answers later."""
        args = request.args
        if integer(args, "supervisor", None) not in (None, os.getpid()):
            raise NoClusterError(f"cluster {self._spec.name!r}: {RESTARTED}")
        if request.has_expired:
            raise UnfitEnvironmentError(TOO_LATE)
        self._changes += bool(
            request.verb in ("act", "add", "end_fault")
            or args.get("options")
            or args.get("do") == "start"
        )
        payload: Any
        match request.verb:
            case "hello":
                payload = self._hello()
            case "started":
                for sidecar in self._sidecars:
                    sidecar.note_start(integer(args, "pid", None))
                payload = {}
            case "spec":
                payload = {
                    "json": self._members.spec.to_json(),
                    "data_dir": str(self._spec.data_dir),
                }
            case "events":
                since = integer(args, "since", 0)
                payload = msgspec.to_builtins(self._events.since(since or 0))
            case "faults":
                payload = msgspec.to_builtins(self._faults.known(integer(args, "since", 0) or 0))
            case "mark":
                effect = text({"effect": "", **args}, "effect")
                event = self._events.mark(text(args, "text"), effect, step(args))
                payload = msgspec.to_builtins(event)
            case "load":
                payload = self._tuning.serve_load(args)
            case "clients":
                self._observer.note_clients(args.get("figures"))
                payload = {}
            case "sweep" | "roll" as verb:
                serve = self._tuning.serve_roll if verb == "roll" else self._tuning.sweeper.serve
                payload = serve(args)
            case "guests":
                payload = self._supervision.report()
            case "frame" if not args.get("fresh"):
                payload = self._observer.frame(os.getpid()).encode()
            case other:
                return self._begin(
                    _Pending(client, request.number, self._operation(other, args), other)
                )
        return self._answer(client, Reply(request.number, True, payload))

    def _operation(self, verb: str, args: Mapping[str, Any]) -> Operation:
        match verb:
            case "messages":
                return self._messages.serve(args)
            case "tune":
                return self._tuning.tune(args)
            case "add" if why := self._spec.kind.lacks_verb("add"):
                raise UnsupportedFaultError(f"node add: {why}")
            case "add":
                return self._add({"logs": "protect", "learner": False, "region": "", **args})
            case "end_fault":
                return self._end_fault(integer(args, "number", None))
            case "ask":
                return relay_question(self._operations, args)
            case "gateways":
                return run_gateway_task(self._operations, text(args, "task"))
            case "frame":
                return self._encoded_frame()
            case "act":
                action, selector = text(args, "action"), text(args, "selector")
                seed, caller = integer(args, "seed", None), integer(args, "caller", 0) or 0
                wanted = ActionRequest(
                    action, selector, seed, step(args), options(args), caller=caller
                )
                return self._act(wanted)
            case other:
                raise UsageError(f"unknown control verb {other!r}")

    def _add(self, args: Mapping[str, Any]) -> Operation:
        count, unix_ms = integer(args, "count", None), cluster_time.unix_ms()
        if type(args["learner"]) is not bool:
            raise UsageError("learner: expected true or false")
        joining = Joining(1 if count is None else count, args["learner"], text(args, "region"))
        outcome = yield from self._members.join(joining, logs=text(args, "logs"), step=step(args))
        if joining.learner or joining.region:  # the knob `nodes` records the other cases
            nodes = self._spec.names.join(outcome["added"])
            self._publisher.note(RecordedCommand(unix_ms, str(joining), nodes))
        return outcome

    def _act(self, request: ActionRequest) -> Operation:
        unix_ms = cluster_time.unix_ms()
        outcome = yield from self._dispatcher.act(request, self._tuning.roll)
        if (verb := ACTIONS_BY_NAME[request.action]).word != "show":
            line = verb.line(request.selector, verb.checked(request.options))
            nodes = self._spec.names.join(outcome["nodes"])
            seed = request.seed and request.seed % (1 << 63)  # the range of SQLite
            self._publisher.note(RecordedCommand(unix_ms, line, nodes, outcome["fault"], seed))
        return outcome

    def _end_fault(self, number: int | None) -> Operation:
        unix_ms = cluster_time.unix_ms()
        outcome = yield from self._faults.end(number)
        self._publisher.note(RecordedCommand(unix_ms, fault=number or 0))
        return outcome

    def _new_process(self, spec: ClusterSpec, node: int) -> NodeProcess:
        if self._hosts is not None:
            return NodeProcess(node, self._hosts.home(spec, node))
        config = spec.node_config(node, self._run_dir)
        return NodeProcess(node, self._program.home(config, self._starter))

    def _add_node(self, spec: ClusterSpec, node: int) -> None:
        """Keep what belongs to a node. Its process is started later."""
        self._processes[node] = self._new_process(spec, node)
        self._processes[node].home.configure(self._tuning.settings)
        self._observer.add(node)
        dialer = self._pool.add(node, channel_endpoint(self._run_dir, node, "admin"))
        for socket in (dialer.socket, dialer.monitor):
            self._poller.register(socket, zmq.POLLIN)

    def _remove_node(self, node: int) -> None:
        """Forget a node that has ended."""
        dialer = self._pool.remove(node)
        for socket in (dialer.socket, dialer.monitor):
            self._poller.unregister(socket)
        dialer.close()
        self._observer.remove(node)
        self._processes.pop(node).home.leave()

    def _hello(self) -> dict[str, Any]:
        return {
            "pid": os.getpid(),
            "version": VERSION,
            "name": self._spec.name,
            "cluster_id": self._spec.cluster_id,
            "nodes": self._spec.nodes,
            "groups": self._spec.groups,
            "run_dir": str(self._run_dir),
            "data_dir": str(self._spec.data_dir),
            "failures": {x.name: x.failure for x in self._sidecars} | self._ports.failures,
            "starting": [x.name for x in self._sidecars if not x.has_started],
            "changes": self._changes,
            "control": {
                "frames_in": self._frames_in,
                "malformed": self._malformed,
                "refused": self._refused,
                "unsent": self._unsent,
            },
        }

    def _encoded_frame(self) -> Operation:
        return (yield from self._operations.fresh_frame()).encode()

    def _begin(self, pending: _Pending) -> None:
        if self._leaving is not None:
            raise NoClusterError("the cluster is going down")
        if len(self._pending) >= OPERATIONS_MAX:
            raise OperationFailedError(f"{OPERATIONS_MAX} operations are in progress; try again")
        self._pending.append(pending)

    def _refuse(self, client: bytes, number: int, error: CommandError) -> None:
        self._refused += 1
        self._answer(client, Reply(number, False, error.encode()))

    def _answer(self, client: bytes, reply: Reply) -> None:
        try:
            self._control.send_multipart([client, encode_reply(reply)], zmq.NOBLOCK)
        except zmq.ZMQError:  # the client is gone, or does not read
            self._unsent += 1

    def _step(self) -> None:
        """Step every operation once. Answer those that ended."""
        for pending in list(self._pending):
            try:
                next(pending.operation)
            except StopIteration as end:
                self._pending.remove(pending)
                self._answer(pending.client, Reply(pending.number, True, end.value))
            except CommandError as error:
                self._pending.remove(pending)
                self._refuse(pending.client, pending.number, error)

    # --- leaving ----------------------------------------------------------------------

    def _down_reason(self) -> str:
        """Return what `down` has noted before its signal; empty if the signal has another sender."""
        try:
            return (self._run_dir / DOWN_FILE).read_text("utf-8", errors="replace")
        except OSError:
            return ""

    def _leave(self, why: str) -> None:
        """Begin to stop the cluster. Running operations are given up."""
        if self._leaving is not None:
            return
        self._events.is_shutting_down = True
        self._events.add("down", f"cluster is shutting down: {why}", cause="system")
        for pending in self._pending:
            pending.operation.close()
            error = NoClusterError(f"the cluster is going down; {self._aftermath(pending.verb)}")
            self._refuse(pending.client, pending.number, error)
        self._pending.clear()
        self._faults.give_up()
        self._tuning.close()
        self._lifelines.clear()
        self._leaving = self._faults.end_and_then(self._operations.stop_all())

    def _read_lifeline(self, lifeline: int) -> None:
        """A byte detaches the cluster from its launcher (`LocalCluster.detach`). End of file stops it."""
        if os.read(lifeline, 1):
            self._lifelines.discard(lifeline)
        else:
            self._leave("the program that started it has ended")

    def _aftermath(self, verb: str) -> str:
        """Say what the next start does about a command that is given up. It knows only what `Members` has stored."""
        members = "a membership change that has begun continues at the next start"
        if verb != "tune":
            return f"the command may have begun, and {members}"
        stored = self._members.spec
        engine = f" with the engine {stored.engine}, and" if stored.kind.runs_raft else ""
        return (
            f"this change is given up. The next start is{engine} without the other knobs that"
            f" you have turned, so repeat the command then. Only {members}"
        )

    def _step_leaving(self) -> bool:
        if self._leaving is None:
            return False
        try:
            next(self._leaving)
            return False
        except StopIteration, CommandError:  # `close` kills the nodes that did not stop
            return True


# --- the process ----------------------------------------------------------------------


def supervise(spec: ClusterSpec, options: argparse.Namespace, starter: Starter) -> None:
    """Take the locks, run the cluster until it ends, and leave only the data."""
    run_dir, lifeline = options.run_dir, options.lifeline_fd
    check_descriptors(spec, spec.nodes)
    wakeup = catch_signals()
    if spec.on:
        connect(spec.on)  # first, so that a failure leaves no data directory
    with (
        occupy_directories(spec, run_dir) as stored,
        load_code(spec.kind.code.supervision).occupy(stored, run_dir, options.node_program),
    ):
        supervisor = Supervisor(stored, run_dir, options.node_program, starter)
        with contextlib.closing(supervisor):
            supervisor.open()
            supervisor.watch(wakeup, *([] if lifeline is None else [lifeline]))
            report(options.report_fd, {"ok": True, "pid": os.getpid()})
            options.report_fd = None
            supervisor.run()


def main(arguments: list[str] | None = None) -> int:
    """Run as a process. The exit code is that of a verb (`cluster.common.exits`)."""
    options = parse_arguments(arguments)
    reset_signals()
    try:
        if NO_ASSERTIONS:
            raise UnfitEnvironmentError(NO_ASSERTIONS)
        spec = read_spec(options.spec, options.data_dir)
        with contextlib.closing(Starter()) as starter:
            # With Ray, keepers start the nodes, and this process may get children of Ray's.
            if not spec.on and (module := options.node_program.shared_module):
                starter.open_forker(module, options.run_dir)
            if not spec.on and options.node_program.kind.child:
                starter.reap_orphans()
            gc.enable()
            supervise(spec, options, starter)
    except CommandError as error:
        report(options.report_fd, {"ok": False} | error.encode())
        sys.stderr.write(f"{error}\n")
        return int(error.exit_code)
    except Exception as error:  # the launcher may no longer see our stderr
        failure = start_failure(f"{type(error).__name__}: {error}")
        report(options.report_fd, {"ok": False} | failure.encode())
        raise
    return int(Exit.HELD)


if __name__ == "__main__":
    code = main()
    if "ray" in sys.modules:  # its own exit would wait for a head that is dead
        os._exit(code)
    sys.exit(code)
