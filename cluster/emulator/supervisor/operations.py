"""Process control: stops, starts and asks nodes, without blocking the supervisor.

An operation is a generator. It starts an action, then yields until the action has taken effect or
its deadline has passed. Its return value is the reply. The supervisor's loop runs one step of every
operation per turn, so a slow stop does not delay the others. The faults (`inject`) are built from these
operations, and `dispatch` chooses among both.

A *frame* is the status of the whole cluster. An *incarnation* is one process of a node, numbered by `process.starts`. A
`Plan` marks a stop or restart as intended, so that the status does not show it as a fault. A *gateway* is a process
that serves etcd's or Kafka's API for a node.
"""

import contextlib
import os
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnfitEnvironmentError,
)
from cluster.common.files.early_acks import end_early_acks
from cluster.common.files.paths import DATA_LOCK_FILE, FileLock
from cluster.common.files.sizes import load_allowance_s, reading_allowance_s, writing_allowance_ms
from cluster.emulator.spec import KEEPERS_S, ClusterSpec
from cluster.emulator.status.elections import TRANSFERS
from cluster.emulator.status.events import EXITED, Cause
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.gateways import Gateways
from cluster.emulator.supervisor.children.processes import NO_PLAN, NodeProcess, NodeProgram, Plan
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.lead import lead
from cluster.emulator.supervisor.observe.observer import Observer
from cluster.emulator.supervisor.observe.replay import until_replayed
from cluster.emulator.supervisor.supervision import Supervision
from node.exits import NodeExit
from node.faults.disk import RELEASE_SIGNAL
from node.limits import EMULATED_DRAIN_NS_MAX

type Operation[Result = Any] = Generator[None, None, Result]
"""A generator that yields while it waits, and returns the reply. Raises `CommandError` to refuse."""

FRESH_TIMEOUT_S: Final = 0.25
"""A healthy node answers in about 1 ms. If a node is late, the frame has its last status and its age."""
REPLICATE_S: Final = 3.0
"""A clean stop waits so long for the write quorum of records that were acknowledged with `acks=1`."""
KILL_TIMEOUT_S: Final = 10.0
FREEZE_TIMEOUT_S: Final = 5.0
START_TIMEOUT_S: Final = 30.0
"""Recovery of four full segments of 64 MiB takes less than 5 s on the slowest disk that was measured.

More data gets more time, by `load_allowance_s`."""
RELEASE_S: Final = 0.2
"""Time between two signals to a node that may wait in a stalled disk operation."""
ANSWER_TIMEOUT_S: Final = 5.0
"""A node answers in about 1 ms; one that recovers from a stall may take a second."""
SUCCESSOR_S: Final = 1.0
"""How long a rolling restart waits to learn who took over from a stopped leader. That takes one round trip."""


@dataclass(slots=True)
class Operations:
    """The operations of one supervisor on its nodes."""

    spec: ClusterSpec
    """With the knobs in force, and the members that the cluster had at its start."""
    processes: Mapping[int, NodeProcess]
    observer: Observer
    events: EventLog
    gateways: Gateways
    damaged: set[int] = field(default_factory=set)
    """Nodes whose files a fault has damaged, or is cutting. Only that fault may start or stop them."""
    program: NodeProgram | None = field(default=None, kw_only=True)
    """What the nodes run."""
    supervision: Supervision = field(init=False)
    """The part that depends on the kind of node."""
    _plans: dict[int, Plan] = field(default_factory=dict)
    """The nodes that a command stops or restarts at this moment."""
    _held_ends: dict[int, bool] = field(default_factory=dict)
    """Leaders whose exit `_hand_over` reports instead of `report_end`, and whether each has exited."""

    def __post_init__(self) -> None:
        supervision = self.spec.kind.hooks.supervision_class()
        self.supervision = supervision(
            self.spec, self.gateways.run_dir, self.processes, self.events
        )

    def adopt(self, spec: ClusterSpec) -> None:
        """Use the spec that results from a change of the knobs."""
        self.spec = spec

    @contextlib.contextmanager
    def damaging(self, nodes: Collection[int]) -> Iterator[None]:
        """While the block runs, these nodes count as `damaged`, so that no other fault starts them."""
        self.damaged.update(nodes)
        try:
            yield
        finally:
            self.damaged.difference_update(nodes)

    # --- observing --------------------------------------------------------------------

    def fresh_frame(self) -> Operation[ClusterFrame]:
        """Ask every running node, and return a frame when all have answered, or after 250 ms."""
        asked_at = time.monotonic()
        self.observer.poll()
        waiting = {
            node
            for node, process in self.processes.items()
            if process.state is ProcessState.RUNNING
        }
        while waiting and time.monotonic() < asked_at + FRESH_TIMEOUT_S:
            yield
            self.observer.poll(asked_at)  # also asks nodes again that it could not reach before
            waiting &= self.processes.keys()  # a node may have left the cluster
            waiting -= {node for node in waiting if self.observer.answered_since(node, asked_at)}
            waiting -= {node for node in waiting if not self.processes[node].alive}
        return self.observer.newest_frame(os.getpid())

    def is_starting(self, node: int) -> bool:
        """Tell whether a node's process lives, but has sent no status yet, or wraps a server that was never ready."""
        status = next(
            (snapshot for snapshot in self.observer.snapshots() if snapshot.node == node), None
        )
        is_new = status is None or (status.server is not None and not status.server.ready_ns)
        return is_new and self.processes[node].alive

    def replayed(self) -> Operation[None]:
        """Wait until the Raft leaders have replayed their logs (`until_replayed`). Other kinds of node need no wait."""
        if self.spec.kind.runs_raft:
            yield from until_replayed(self.fresh_frame, self.observer.groups_of)

    # --- several nodes ----------------------------------------------------------------

    @contextlib.contextmanager
    def planned(self, plans: Mapping[int, Plan]) -> Iterator[None]:
        """While the block runs, the status shows a stop or restart of these nodes as planned, and not as a fault."""
        self._plans |= plans
        try:
            yield
        finally:
            for node in plans:
                self._plans.pop(node, None)

    def on_each[Result](
        self, run: Callable[[int], Operation[Result]], nodes: Iterable[int]
    ) -> Operation[list[Result]]:
        """Run an operation on several nodes at the same time. Skip nodes that have left the cluster."""
        return (yield from together([run(node) for node in nodes if node in self.processes]))

    def stop_each(self, nodes: Iterable[int]) -> Operation[list[None]]:
        """Stop several nodes cleanly. The kind of node may name some that must stop after the others."""
        chosen = [node for node in nodes if node in self.processes]
        if self.spec.broker_session_ms:  # the cluster has Kafka gateways
            yield from self.on_each(self._prepare_stop, chosen)
        newest_frame = partial(self.observer.newest_frame, os.getpid())
        # Stop in waves: each wave leaves running the nodes that must stop later.
        while len(chosen) > 1 and (last := self.supervision.stops_last(chosen, newest_frame)):
            yield from together([self.stop(node) for node in chosen if node not in last])
            chosen = last
        return (yield from self.on_each(self.stop, chosen))

    def restart_each(self, nodes: Collection[int]) -> Operation:
        """Restart several nodes at the same time."""
        if self.spec.broker_session_ms:  # the cluster has Kafka gateways
            yield from self.on_each(self._prepare_stop, nodes)
        return (yield from self.on_each(self.restart, nodes))

    def _prepare_stop(self, node: int) -> Operation[None]:
        """Wait until a write quorum has the records that a node's Kafka gateway has acknowledged early (`acks=1`).

        This runs before any node stops, while the quorum still exists. It gives up after `REPLICATE_S`.
        """
        process = self.processes[node]
        deadline = time.monotonic() + REPLICATE_S
        with contextlib.suppress(OSError):  # the node is stopped anyway
            while process.state is ProcessState.RUNNING and time.monotonic() < deadline:
                if end_early_acks(self.gateways.run_dir, node):
                    return
                yield

    # --- one node ---------------------------------------------------------------------

    def kill(self, node: int) -> Operation[None]:
        """Send SIGKILL, and wait until the process has ended."""
        process = self.processes[node]
        incarnation = process.starts
        process.kill()
        yield from until(
            lambda: not process.is_alive_as(incarnation),
            KILL_TIMEOUT_S,
            f"{self.spec.names(node)} did not exit",
        )

    def stop(self, node: int, plan: Plan = NO_PLAN) -> Operation[None]:
        """Stop a node cleanly, or with SIGKILL after the stop timeout of the spec."""
        process = self.processes[node]
        incarnation = process.starts
        if self.events.is_shutting_down:
            plan = Plan("stops with the cluster")
        process.begin_plan(self._plans.get(node, plan))
        process.ask_to_stop()
        timeout_ms = self.spec.stop_timeout_ms + writing_allowance_ms(self.spec.hardware.disk(node))
        # A saturated emulated NIC delays the handover of leadership. If the whole cluster ends, no node waits for one.
        if self.spec.hardware and self.spec.kind.runs_raft and not self.events.is_shutting_down:
            timeout_ms += EMULATED_DRAIN_NS_MAX // 1_000_000
        deadline = time.monotonic() + timeout_ms / 1000
        while process.is_alive_as(incarnation) and time.monotonic() < deadline:
            yield
        if process.is_alive_as(incarnation):
            text = f"{self.spec.names(node)} did not stop within {timeout_ms} ms: SIGKILL"
            self.events.add("forced", text, cause="system", node=node)
            yield from self.kill(node)

    def start(self, node: int) -> Operation:
        """Start a node and wait until it is ready. If its process ends first, raise the node's own error."""
        process = self.processes.get(node)
        if process is None:
            raise OperationFailedError(f"{self.spec.names(node)} has left the cluster")
        started_at = time.monotonic()
        # A node on another host (`spec.on`) needs longer, because Ray must first start a process there.
        timeout_s = START_TIMEOUT_S + (KEEPERS_S if self.spec.on else 0)
        if not process.alive:  # a fault that ended may have started it already
            self.spawn(node)
        is_extended = False
        while process.alive and not self.observer.answered_since(node, started_at):
            is_late = time.monotonic() > started_at + timeout_s
            # Extend the timeout once, by the time to read the data. Only now, because measuring it blocks the loop.
            if is_late and not is_extended:
                timeout_s += load_allowance_s(self.spec.data_dir)
                timeout_s += reading_allowance_s(
                    self.spec.node_dir(node), self.spec.hardware.disk(node)
                )
                is_extended = True
            elif is_late:
                raise UnfitEnvironmentError(
                    f"{self.spec.names(node)} runs but does not answer after {timeout_s:.0f} s; see"
                    f" {process.log.path}",
                )
            yield
            self.observer.poll(started_at)
        return (yield from self.supervision.await_start(node, self.observer))

    def spawn(self, node: int, cause: Cause = "user") -> None:
        """Start the process of a node. The caller has checked that the node is not running."""
        process = self.processes[node]
        data_dir = self.spec.data_dir
        if not FileLock.is_held(data_dir / DATA_LOCK_FILE):  # this supervisor holds it if it exists
            raise UnfitEnvironmentError(
                f"{self.spec.names(node)} cannot be started: {data_dir}: the cluster's data was removed or replaced"
                " while it was running; stop the cluster (raftdeck down), and restore the data as the"
                " nodes left it, if you can",
            )
        try:
            process.spawn()
        except OSError as error:
            raise UnfitEnvironmentError(
                f"{self.spec.names(node)} cannot be started: {error.filename}: {error.strerror}; check the disk, its"
                " free space, and the owner and mode of this path",
            ) from None
        if node in self._plans:
            process.begin_plan(self._plans[node])
        self.observer.forget(node)
        again = f", start {process.starts}" if process.starts > 1 else ""
        where = f"on {process.home.host}" if process.home.host else f"pid {process.pid}"
        text = f"{self.spec.names(node)} started ({where}{again})"
        self.events.add("started", text, cause=cause, node=node)

    def begin(self, node: int, cause: Cause = "user") -> None:
        """Start a node without waiting. If that fails, the node counts as crashed, with the reason."""
        try:
            self.spawn(node, cause)
        except CommandError as error:
            self.processes[node].fail_to_start(str(error))
            self.events.add("crashed", str(error), cause="system", node=node)

    def report_end(self, process: NodeProcess, *, remark: str = "") -> None:
        """Record how the process of a node has just ended, and forget its status."""
        exited = process.exited
        assert exited is not None
        leader_loss = self.observer.lost(process.node)
        self.observer.forget(process.node)
        if exited.code == NodeExit.HOST_LOST:  # if only Ray is lost there, the node still runs
            self.observer.tell(process.node, "stop", {})
        state = process.state
        cause = process.cause
        text = f"{self.spec.names(process.node)} {state.value} ({exited})"
        if state is ProcessState.CRASHED:
            last_log_line = process.status().last_log[-1:]
            text += f": {last_log_line[0]}" if last_log_line else ""
        text += f"; {remark}" if remark else ""
        process.log.note(f"raftdeck: {text}")
        effect = f"exit {exited.number}" + (f" · {leader_loss}" if leader_loss else "")
        # A rolling restart has its own wording, and `_hand_over` reports a leader when its successors are known.
        if not process.plan.is_rolling:
            self.events.add(state.value, text, cause=cause, node=process.node, effect=effect)
        elif process.node in self._held_ends:
            self._held_ends[process.node] = True
        else:
            self._report_turn(process, process.plan)

    def _report_turn(
        self, process: NodeProcess, plan: Plan, successors: Iterable[int] = ()
    ) -> None:
        """Add the event for the clean stop of a node in a rolling restart. `successors` took over its groups."""
        names = self.spec.names
        next_leaders = names.join(sorted(successors), ", ")
        handover = f"hands over to {next_leaders}, and " if next_leaders else ""
        text = f"{names(process.node)} {handover}{plan.down}"
        effect = f"exit {process.exited.number}" if process.exited else ""
        self.events.add(process.state.value, text, cause="user", node=process.node, effect=effect)

    def revive(self, process: NodeProcess) -> None:
        """Record that a server has just exited on purpose, and start its node again."""
        text = f"{self.spec.names(process.node)} exited on purpose, and is restarted"
        process.log.note(f"raftdeck: {text}")
        effect = self.observer.lost(process.node)  # such as "leader lost"
        self.observer.forget(process.node)
        self.events.add(EXITED, text, cause="system", node=process.node, effect=effect)
        self.begin(process.node, "system")

    def restart(self, node: int) -> Operation:
        """Stop the node if it runs, then start it. In a rolling restart, also report who takes over from a leader."""
        if self._plans.get(node, NO_PLAN).is_rolling and (groups := self._groups_to_pass_on(node)):
            yield from self._hand_over(node, groups)
        elif self.processes[node].alive:
            yield from self.stop(node)
        return (yield from self.start(node))

    def _groups_to_pass_on(self, node: int) -> set[int]:
        """Return the groups that a node leads, and hands over when it stops. That needs a second voter."""
        rows = self.observer.groups_of(node) if self.spec.kind.runs_raft else ()
        return {row.group for row in rows if row.role == "leader" and len(row.voters) > 1}

    def _hand_over(self, node: int, groups: set[int]) -> Operation[None]:
        """Stop the leader of `groups`, and report its stop together with the nodes that took over.

        A successor may win its election only after the leader has exited, so wait up to `SUCCESSOR_S` for them.
        """
        process = self.processes[node]
        plan = self._plans[node]
        successors = set[int]()
        self._held_ends[node] = False
        try:
            yield from self.stop(node)
            deadline = time.monotonic() + SUCCESSOR_S
            while self._held_ends[node] and groups and time.monotonic() < deadline:
                yield
                self.observer.poll(deadline - SUCCESSOR_S)  # the start of this wait
                for other in self.processes:
                    for row in self.observer.groups_of(other):
                        if row.role == "leader" and row.group in groups:
                            groups.remove(row.group)
                            # Name only a node that got the group by a leadership transfer.
                            if row.lost_reason in TRANSFERS:
                                successors.add(other)
        finally:
            if self._held_ends.pop(node):
                self._report_turn(process, plan, successors)

    def pause(self, node: int) -> Operation[None]:
        """Send SIGSTOP, and wait until the kernel shows the process as stopped."""
        self.processes[node].freeze()
        yield from self._until_state(node, ProcessState.FROZEN)

    def resume(self, node: int) -> Operation[None]:
        """Send SIGCONT, and wait until the kernel shows the process as running."""
        self.processes[node].thaw()
        yield from self._until_state(node, ProcessState.RUNNING)

    def lead(self, node: int) -> Operation:
        """Let every leader hand over to a node, and wait until that node leads all groups."""
        return (yield from lead(self.spec, node, self.fresh_frame, self.asked))

    def _until_state(self, node: int, state: ProcessState) -> Operation[None]:
        """Wait until a node's process is in `state`. Raises `CommandError` if it ends first, or takes too long."""
        process = self.processes[node]

        def reached() -> bool:
            self.observer.check_processes()  # updates `process.state`
            return process.state is state or not process.alive

        yield from until(
            reached, FREEZE_TIMEOUT_S, f"{self.spec.names(node)} does not become {state.value}"
        )
        if not process.alive:
            raise OperationFailedError(
                f"{self.spec.names(node)} ended before it reached that state: {process.exited}"
            )

    # --- requests to one node ---------------------------------------------------------

    def on_disk(self, node: int, args: Mapping[str, Any]) -> Operation[str]:
        """Send a disk fault to a node, and add an event. Return the answer, with the name of the node on each line."""
        kind = args["kind"]
        payload = yield from self.asked(node, "fault", args)
        lines = [str(line) for line in payload["lines"]]
        if kind != "show":  # "show" changes nothing
            text = f"{self.spec.names(node)} disk {kind}: {'; '.join(lines)}"
            self.events.add("fault", text, cause="user", node=node)
        return "\n".join(f"{self.spec.names(node)}: {line}" for line in lines)

    def tell(self, node: int, verb: str, args: Mapping[str, Any]) -> Operation[None]:
        """Send a request and wait for the answer, but ignore it and all errors.

        Do not wait for a frozen node, which reads the request when it resumes.
        """
        process = self.processes.get(node)
        if process is None:
            return
        with contextlib.suppress(CommandError):  # it has ended, or it still reads its log
            for _ in self._exchange(node, verb, args):
                if process.state is ProcessState.FROZEN:
                    return
                yield

    def asked(self, node: int, verb: str, args: Mapping[str, Any]) -> Operation:
        """Send a request to a node, and return its answer. Raises `CommandError`.

        The request carries a deadline on the clock of the node's host, so the node does not begin it after we gave up.
        """
        ahead_ns = self.processes[node].home.clock_ahead_ns if node in self.processes else 0
        until_ns = time.monotonic_ns() + ahead_ns + round(ANSWER_TIMEOUT_S * 1e9)
        return (yield from self._exchange(node, verb, {**args, "until_ns": until_ns}))

    def _exchange(self, node: int, verb: str, args: Mapping[str, Any]) -> Operation:
        """Send one request to a node's current process, and return the payload of its reply.

        Raises `CommandError` if the node refuses, ends, or does not answer within `ANSWER_TIMEOUT_S`.
        """
        observer = self.observer
        process = self.processes.get(node)
        if process is None:
            raise OperationFailedError(f"{self.spec.names(node)} has left the cluster")
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        incarnation = process.starts
        request_id: int | None = None
        # With the inline driver, the thread that reads requests may itself wait in a stalled sync.
        # `RELEASE_SIGNAL` lets that sync go on, so that the thread can read the request to heal.
        may_be_stalled = self.spec.wal.driver == "inline" and args.get("kind") == "heal"
        release_at = time.monotonic() + RELEASE_S
        try:
            while time.monotonic() < deadline:
                if not process.is_alive_as(incarnation):
                    text = f"{self.spec.names(node)} ended before it answered: {process.exited}"
                    raise OperationFailedError(text)
                if request_id is None:  # not sent yet
                    request_id = observer.ask(node, verb, args)
                elif (reply := observer.answer(request_id)) is not None:
                    if not reply.ok:
                        raise OperationFailedError(f"{self.spec.names(node)}: {reply.payload}")
                    return reply.payload
                elif may_be_stalled and time.monotonic() > release_at:
                    release_at = time.monotonic() + RELEASE_S
                    process.home.signal(RELEASE_SIGNAL)
                yield
        finally:
            if request_id is not None:
                observer.give_up(request_id)
        raise UnfitEnvironmentError(
            f"{self.spec.names(node)} does not answer ({ANSWER_TIMEOUT_S:.0f} s)"
        )

    # --- the whole cluster ------------------------------------------------------------

    def stop_all(self) -> Operation[None]:
        """Stop every running node: cleanly if possible, else with SIGKILL. This never fails."""
        alive = [node for node, process in self.processes.items() if process.alive]
        yield from self.stop_each(alive)


def until(condition: Callable[[], bool], timeout_s: float, complaint: str) -> Operation[None]:
    """Wait for a condition. After the timeout, raise `UnfitEnvironmentError` with `complaint` as its message."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise UnfitEnvironmentError(f"{complaint} ({timeout_s:.0f} s)")
        yield


def sleep(seconds: float) -> Operation[None]:
    """Let an operation wait."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield


def together[Result](operations: Sequence[Operation[Result]]) -> Operation[list[Result]]:
    """Run operations at the same time until all have ended. Return their results in the given order.

    If operations failed, raise the first error.
    """
    errors: list[CommandError] = []
    results: dict[int, Result] = {}
    running = dict(enumerate(operations))
    while running:
        for position, operation in list(running.items()):
            try:
                next(operation)
            except StopIteration as end:
                del running[position]
                results[position] = end.value
            except CommandError as error:
                del running[position]
                errors.append(error)
        if running:
            yield
    if errors:
        raise errors[0]
    return [results[position] for position in sorted(results)]
