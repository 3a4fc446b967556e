"""Collects the status of all nodes and their processes into one frame.

The observer runs in the supervisor's main thread and never blocks. Statuses arrive in two ways:

- `poll_status` subscribes to every node. The nodes then send their statuses at common *instants*, the multiples
  of an interval on the monotonic clock (`node.transport.admin`). So a frame can show all nodes at one time.
- `poll` asks every node for one status at once, for operations that wait for a state.

`receive` takes the replies, and `frame` merges them. A node that does not answer keeps its last status, whose age
grows. Of a node that has ended, a frame shows only the last groups.

`AdminCalls` routes the requests, one `NodeWatch` keeps the statuses of each node, and `EventReporter` writes the events.
"""

import time
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.device_watch import DeviceWatch
from cluster.emulator.status.events import EVENTS_MAX
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.progress import ProgressWatch
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import has_started
from cluster.emulator.status.traffic import REPORT_S, ClientFigures
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.admin_calls import AdminCalls
from cluster.emulator.supervisor.observe.catch_up import CatchUpWatch
from cluster.emulator.supervisor.observe.controller import Controller
from cluster.emulator.supervisor.observe.event_reporter import EventReporter
from cluster.emulator.supervisor.observe.leaderless_time import PartLeaderlessTime
from cluster.emulator.supervisor.observe.node_watch import NodeWatch
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.system import cluster_time
from node.transport.admin import AdminPool, Reply

HELD_S: Final = 0.3
"""A frame may show an instant of this age, if a busy node has not sent a newer status yet."""
REPEAT_S: Final = 0.025
"""The shortest time after which `poll` asks a node again that has answered."""
STATUSES_PER_TURN: Final = 3
"""Of a node's backlog, only the newest statuses are decoded. None of them builds on another one."""
PLANNED_RETURN_NS_MAX: Final = 120_000_000_000
"""After this uptime a planned restart counts as finished, because a node that trails steadily never catches up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserverLinks:
    """The observer's calls to other parts of the supervisor.

    Those parts need the observer themselves and are built after it, so its constructor calls none of these.
    """

    standing_faults: Callable[[], tuple[FaultTruth, ...]]
    with_knobs: Callable[[ClusterFrame], ClusterFrame]
    """Adds the knobs (the settings of `raftdeck tune`) to a frame."""
    is_recording: Callable[[], bool]
    on_report: Callable[[int, object], None]
    """Gets a node's number and its report about the messages that it has sent and received."""


class Observer:
    """The newest known state of every node and its process."""

    def __init__(
        self,
        spec: ClusterSpec,
        processes: Mapping[int, NodeProcess],
        pool: AdminPool,
        events: EventLog,
        *,
        links: ObserverLinks,
        run_dir: Path | None = None,
    ) -> None:
        self.malformed = 0
        """The number of statuses that could not be decoded."""
        self.returns = CatchUpWatch(events, set(processes), run_dir)
        """Tracks how each node catches up after a start or a fault."""
        self.controller = Controller(spec.broker_session_ms)
        """Keeps the sessions of the Kafka brokers."""
        self._spec = spec
        self._processes = processes
        self._events = events
        self._links = links
        self._calls = AdminCalls(pool, links.on_report)
        self._reporter = EventReporter(spec, events)
        self._leaderless_time = PartLeaderlessTime(spec.names, spec.parts)
        self._progress = ProgressWatch()
        """Finds the followers whose replication makes no progress."""
        self._devices: DeviceWatch | None = None
        """Watches the load of the emulated hardware; None without such hardware."""
        self._started_unix_ms = cluster_time.unix_ms()
        self._frame_sequence = 0
        self._instant_ns = 0
        """The newest instant that `poll_status` has seen."""
        self._processes_checked_s = 0.0
        self._clients: tuple[float, ClientFigures | None] = 0.0, None
        """When the newest report of a test's clients came, and that report."""
        self._watches: dict[int, NodeWatch] = {}
        for node in processes:
            self.add(node)

    # --- nodes and their processes ------------------------------------------------------

    def add(self, node: int) -> None:
        """Observe a further node, whose process exists in `processes`."""
        self._watches[node] = NodeWatch(self._processes[node], self._calls, self._spec.groups)

    def remove(self, node: int) -> None:
        """Stop observing a node that has left the cluster."""
        self.forget(node)
        self._reporter.forget_node(node)
        del self._watches[node]

    def forget(self, node: int) -> None:
        """Drop a node's status, because its process has ended or a new one has started."""
        watch = self._watches[node]
        watch.forget()
        self.returns.forget(watch.process)
        self._calls.forget(node)
        self._reporter.forget_process(node)

    def check_processes(self) -> None:
        """Check every process, and report those that have frozen or thawed."""
        self._processes_checked_s = time.monotonic()
        for node, watch in self._watches.items():
            before, after = watch.check_process()
            if before is ProcessState.RUNNING and after is ProcessState.FROZEN:
                self._reporter.report_freeze(watch.process, effect=self.lost(node))
            elif before is ProcessState.FROZEN and after is ProcessState.RUNNING:
                self._reporter.report_thaw(watch.process)

    def lost(self, node: int) -> str:
        """Record that a node has ended or frozen. Return text for its event, such as "leader lost"; else ""."""
        watch = self._watches[node]
        process = watch.process
        watch.note_loss()
        self._leaderless_time.lost(node, time.monotonic())
        if not process.state.alive:
            self.controller.ended(node, process.state, time.monotonic())
        was_stopped_cleanly = process.state is ProcessState.STOPPED and process.cause == "user"
        # A leader that stops cleanly hands over first, so no leader is lost.
        if was_stopped_cleanly or watch.status is None:
            return ""
        groups_led = sum(group.role == "leader" for group in watch.status.groups)
        if not groups_led:
            return ""
        if self._spec.groups == 1:
            return "leader lost"
        return f"{groups_led} of {self._spec.groups} groups lost their leader"

    def note_clients(self, figures: ClientFigures) -> None:
        """Take a report of a test's clients."""
        self._clients = time.monotonic(), figures

    # --- requests of operations ---------------------------------------------------------

    def tell(self, node: int, verb: str, args: Mapping[str, Any]) -> bool:
        """Send a request to a node, and discard the reply. Return False if the node is unreachable."""
        return self._calls.tell(node, verb, args)

    def ask(self, node: int, verb: str, args: Mapping[str, Any]) -> int | None:
        """Send a request to a node. Return its number for `answer`, or None if the node is unreachable."""
        return self._calls.ask(node, verb, args)

    def answer(self, number: int) -> Reply | None:
        """Return the reply to `ask`, once. None if the reply has not arrived."""
        return self._calls.answer(number)

    def give_up(self, number: int) -> None:
        """Stop waiting for the reply to `ask`."""
        self._calls.give_up(number)

    # --- statuses -----------------------------------------------------------------------

    def poll(self, since_s: float = inf) -> None:
        """Check every process, and ask the nodes for one status each.

        An operation that waits passes the start of its wait as `since_s`. A node that has answered since then
        is asked again only after `REPEAT_S`. Otherwise each reply would wake the loop and cause the next
        request, and the supervisor would spin for as long as one node is starting.
        """
        fresh_since_s = max(since_s, time.monotonic() - REPEAT_S)
        if self._processes_checked_s < fresh_since_s:
            self.check_processes()
        for watch in self._watches.values():
            if not watch.answered_since(fresh_since_s):
                watch.request_status()

    def poll_status(self, interval_ns: int) -> None:
        """Check every process, and make sure that every node sends its status at each multiple of `interval_ns`."""
        self.check_processes()
        now_ns = time.monotonic_ns()
        self._instant_ns = now_ns // interval_ns * interval_ns
        for watch in self._watches.values():
            watch.subscribe(interval_ns, now_ns)

    def receive(self, ready: Container[object] | None = None) -> None:
        """Read the replies on the `ready` sockets (None: all), and record the statuses among them."""
        for node, replies in self._calls.receive(ready).items():
            watch = self._watches[node]
            watch.note_replies(replies)
            # Of a backlog, only the newest statuses are worth decoding. None of them depends on an earlier one.
            for reply in replies[-STATUSES_PER_TURN:]:
                try:
                    status = watch.decode(reply)
                except msgspec.ValidationError:
                    self.malformed += 1
                    continue
                if status is not None:
                    self._take_status(watch, status)

    def _take_status(self, watch: NodeWatch, status: NodeSnapshot) -> None:
        """Record a new status of a node, and report what has changed since the previous one."""
        process = watch.process
        at_s = watch.time_of_decoded_s()
        previous = watch.record(status, at_s, keep_all_since_s=self._oldest_shown_s)
        if previous is None:  # the first status since the node has started
            self._reporter.report_recovery(status)
        else:
            self._reporter.report_disk_faults(status.node, previous.wal, status.wal)
        if watch.is_running:
            for takeover in self._leaderless_time.seen(status, at_s):
                self._reporter.report_election(takeover, is_inferred=status.is_inferred)
        self.returns.take(status, process.home.clock_ahead_ns, process.thawed_ns)
        if process.is_returning_as_planned and self._has_finished_restart(process, status):
            process.end_plan()

    def _has_finished_restart(self, process: NodeProcess, status: NodeSnapshot) -> bool:
        """Tell whether a restarted node is back in service: a real server has started, or our node has caught up."""
        # A node that steadily trails the leader never catches up, so stop waiting for that.
        if status.uptime_ns > PLANNED_RETURN_NS_MAX:
            return True
        if status.server is not None:
            return has_started(status.server)
        catch_up = self.returns.of(process)
        return catch_up is None or catch_up.is_over

    def faults(self) -> tuple[FaultTruth, ...]:
        """Return the faults that have not ended."""
        return self._links.standing_faults()

    def groups_of(self, node: int) -> tuple[GroupSnapshot, ...]:
        """Return the groups of a running node by its newest status; none if the node does not answer."""
        return self._watches[node].current_groups()

    def snapshots(self) -> list[NodeSnapshot]:
        """Return the newest status of each node that has one."""
        return [watch.status for watch in self._watches.values() if watch.status is not None]

    def answered_since(self, node: int, moment_s: float) -> bool:
        """Tell whether a node's current process has sent a status from `moment_s` (monotonic) or later."""
        return self._watches[node].answered_since(moment_s)

    def awaited(self, node: int) -> bool:
        """Tell whether a node's status for the newest instant is still missing."""
        return self._watches[node].status_at_ns < self._instant_ns

    # --- frames -------------------------------------------------------------------------

    def frame(self, supervisor_pid: int) -> ClusterFrame:
        """Make a frame in which the statuses of all nodes are from the same instant."""
        return self._frame(supervisor_pid, self._common_instant_s())

    def newest_frame(self, supervisor_pid: int) -> ClusterFrame:
        """Make a frame with the newest status of each node. After `poll`, their times differ by a few ms."""
        return self._frame(supervisor_pid, inf)

    @property
    def _oldest_shown_s(self) -> float:
        """The oldest instant that a frame may show."""
        return self._instant_ns / 1e9 - HELD_S

    def _common_instant_s(self) -> float:
        """Return the newest instant for which all running nodes have sent their status (monotonic seconds).

        A node that has been silent for `HELD_S` is left out. Return infinity if there is no such instant,
        as when the nodes have only answered `poll`, each at its own time.
        """
        instants_by_node = []
        for watch in self._watches.values():
            instants = watch.instants_since(self._oldest_shown_s)
            if watch.is_running and instants:
                instants_by_node.append(instants)
        if not instants_by_node:
            return inf
        return max(set.intersection(*instants_by_node), default=inf)

    def _frame(self, supervisor_pid: int, as_of_s: float) -> ClusterFrame:
        """Make a frame from the statuses up to `as_of_s`, and add what the supervisor derives from them."""
        now = time.monotonic()
        frame = self._merge_statuses(supervisor_pid, now, as_of_s)
        # Each of these steps returns the frame with its own findings added.
        frame = self._links.with_knobs(frame)
        if frame.hardware:
            self._devices = self._devices or DeviceWatch()
            frame = self._devices.marked(frame, now)
        else:
            self._devices = None
        frame = self._progress.marked(frame, int(now * 1000))
        frame = self.controller.marked(frame, now)
        self._reporter.report_obstacles(frame, min(as_of_s, now))
        return frame

    def _merge_statuses(self, supervisor_pid: int, now: float, as_of_s: float) -> ClusterFrame:
        """Return the next frame, with the nodes' statuses, the events and the faults."""
        self._frame_sequence += 1
        nodes = tuple(
            watch.frame(now, as_of_s, self.returns.of(watch.process))
            for _, watch in sorted(self._watches.items())
        )
        clients_reported_s, clients = self._clients
        return ClusterFrame(
            sequence=self._frame_sequence,
            unix_ms=cluster_time.unix_ms(),
            cluster_id=self._spec.cluster_id,
            name=self._spec.name,
            supervisor_pid=supervisor_pid,
            groups=self._spec.groups,
            nodes=nodes,
            events=self._events.since(0, EVENTS_MAX),
            recording=self._links.is_recording(),
            faults=self.faults(),
            guests=self._spec.guests,
            server=self._spec.server,
            parts=self._spec.parts,
            declared=self._spec.declared,
            kind_name=self._spec.kind_name,
            started_unix_ms=self._started_unix_ms,
            clients=clients if now < clients_reported_s + REPORT_S else None,
        )
