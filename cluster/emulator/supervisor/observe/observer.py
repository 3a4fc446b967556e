"""Collects the status of all nodes and processes into one frame.

Runs in the supervisor's main thread and never blocks. `poll_status` begins a look: it keeps a standing
request with every node, which sends its status of each common instant (`node.transport.admin`); `receive`
takes it. `poll` asks every node for an answer at once, for verbs that wait for a state. `frame` merges.
A node that does not answer keeps its last snapshot, whose age grows; a node that ended has only its last groups.
Changes that a person wants to read about (frozen, leader elected, …) become events here, when they are seen.
"""

import time
from collections import deque
from collections.abc import Callable, Container, Mapping
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.common.text.plurals import counted
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.device_watch import DeviceWatch
from cluster.emulator.status.events import EVENTS_MAX
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.progress import ProgressWatch
from cluster.emulator.status.rates import (
    HISTORY_MAX,
    Seen,
    outdate,
    packet_rates,
    parting_rates,
    rates_of,
    remember,
)
from cluster.emulator.status.readiness import obstacle_text
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import INFERRED, has_started, in_term
from cluster.emulator.status.traffic import REPORT_S, ClientFigures
from cluster.emulator.supervisor.children.processes import NO_PLAN, NodeProcess
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.catch_up import CatchUpWatch
from cluster.emulator.supervisor.observe.controller import Controller
from cluster.emulator.supervisor.observe.leaderless_time import PartLeaderlessTime
from cluster.emulator.supervisor.observe.status_view import StatusView
from node.status.metrics import GroupSnapshot, NodeSnapshot, WalSnapshot
from node.system import cluster_time
from node.transport.admin import REPORT_NUMBER, AdminPool, Reply

RENEW_NS: Final = 1_000_000_000
"""A standing request is renewed at this age. It ends after three times this age."""
HELD_S: Final = 0.3
"""A frame may show an instant of this age, if a busy node has not sent a newer status yet."""
STALE_S: Final = 2.5
"""A status of this age says nothing about who leads. Without subscribers there is one per second."""
UNANSWERED_S: Final = 1.0
"""If a request has no answer after this time, it is sent again, because the node may have been frozen."""
REPEAT_S: Final = 0.025
STATUSES_PER_TURN: Final = 3
"""Of a node's backlog, only the newest statuses are decoded. None of them builds on another one."""
PLANNED_RETURN_NS_MAX: Final = 120_000_000_000
"""After this time a return is no planned work, because a node that trails steadily never ends its return."""


class Observer:
    """The newest known state of every node and its process."""

    def __init__(
        self,
        spec: ClusterSpec,
        processes: Mapping[int, NodeProcess],
        pool: AdminPool,
        events: EventLog,
        run_dir: Path | None = None,
    ) -> None:
        self.malformed = 0
        self._started_unix_ms = cluster_time.unix_ms()
        self._spec = spec
        self._processes = processes
        self._pool = pool
        self._events = events
        self._history: dict[int, deque[Seen]] = {}
        self._last: dict[int, NodeSnapshot] = {}
        """The newest status of each node. It outlives its process."""
        self._parting: dict[int, tuple[Seen, ...]] = {}
        """The history of each node when it last ended or froze."""
        self._views: dict[int, StatusView] = {}
        self._outstanding: dict[int, tuple[int, float]] = {}
        self._standing: dict[int, tuple[int, int]] = {}
        """The interval of each node's standing request, and when it was sent (ns)."""
        self._instant_ns = 0
        """The newest instant for which the processes were checked."""
        self._states: dict[int, ProcessState] = {}
        self._leaderless_time = PartLeaderlessTime(spec.names, spec.parts)
        self.returns = CatchUpWatch(events, set(processes), run_dir)
        self._progress = ProgressWatch()
        self._devices: DeviceWatch | None = None
        self.controller = Controller(spec.broker_session_ms)
        self._sequence = 0
        self._looked_s = 0.0
        self.recording: bool | None = None
        self.faults: Callable[[], tuple[FaultTruth, ...]] = tuple
        """Returns the faults that stand."""
        self.with_knobs: Callable[[ClusterFrame], ClusterFrame] = lambda frame: frame
        self.on_report: Callable[[int, object], None] = lambda _node, _report: None
        """Gets the notes that nodes send about their messages."""
        self._awaited: dict[int, int] = {}
        """Requests of operations without an answer yet: number → node."""
        self._answers: dict[int, Reply] = {}
        self._told: dict[int, int] = {}
        """Requests whose answers do not matter: number → node."""
        self._bites: dict[int, int] = {}
        """Strikes of earlier disk faults, by node."""
        self._clients: tuple[float, ClientFigures | None] = 0.0, None
        """The newest report of a test's clients, and when it came."""
        self._obstacles: dict[int, Obstacle] = {}
        """What keeps nodes from storing entries, as last reported."""
        self._noted_s = 0.0
        """The instant of that report (monotonic seconds)."""

        for node in processes:
            self.add(node)

    def add(self, node: int) -> None:
        """Observe a further node, whose process exists in `processes`."""
        self._history[node] = deque(maxlen=HISTORY_MAX)
        self._views[node] = StatusView(self._spec.groups)
        self._states[node] = self._processes[node].state

    def remove(self, node: int) -> None:
        """Stop observing a node. Call it before its process leaves `processes`."""
        self.forget(node)
        self._obstacles.pop(node, None)
        self._last.pop(node, None)
        self._parting.pop(node, None)
        del self._history[node], self._views[node], self._states[node]

    def note_clients(self, figures: ClientFigures) -> None:
        """Take a report of a test's clients."""
        self._clients = time.monotonic(), figures

    def groups_of(self, node: int) -> tuple[GroupSnapshot, ...]:
        """Return the groups of a running node by its newest status; none if it does not answer."""
        history = self._history[node]
        running = self._processes[node].state is ProcessState.RUNNING
        late = not history or time.monotonic() - history[-1].at_s > STALE_S
        return () if late or not running else self._views[node].groups

    def snapshots(self) -> list[NodeSnapshot]:
        """Return the newest status of each node that has one."""
        return [history[-1].snapshot for history in self._history.values() if history]

    def tell(self, node: int, verb: str, args: Mapping[str, Any]) -> bool:
        """Send a request whose answer does not matter, because it will be repeated. False: unreachable."""
        number = self._pool.request(node, verb, args)
        if number is not None:
            self._told[number] = node
        return number is not None

    def poll(self, since_s: float = inf) -> None:
        """Check every process, and ask every node that has no pending request.

        A wait passes its beginning. Nodes that have answered since then are asked only every `REPEAT_S`:
        each answer wakes the loop, which would otherwise spin for as long as one node is starting.
        """
        if self._looked_s < max(since_s, time.monotonic() - REPEAT_S):
            self.look()
        since_s = max(since_s, time.monotonic() - REPEAT_S)
        for node in self._processes:
            if not self.answered_since(node, since_s):
                self._ask(node)

    def _ask(self, node: int) -> None:
        now = time.monotonic()
        number, asked_at = self._outstanding.get(node, (0, 0.0))
        if not self._processes[node].alive or (number and now < asked_at + UNANSWERED_S):
            return
        args = {"since": self._views[node].token}
        if (sent := self._pool.request(node, "status", args)) is not None:
            self._outstanding[node] = (sent, now)

    def poll_status(self, interval_ns: int) -> None:
        """Check every process, and make sure that every node sends its status at each instant.

        Instants are the multiples of `interval_ns` on the monotonic clock.
        """
        self.look()
        now = time.monotonic_ns()
        self._instant_ns = now // interval_ns * interval_ns
        for node, process in self._processes.items():
            interval, sent_ns = self._standing.get(node, (0, 0))
            if not process.alive or (interval == interval_ns and now < sent_ns + RENEW_NS):
                continue
            args = {"since": self._views[node].token, "interval_ns": interval_ns}
            if self._pool.request(node, "status", args) is not None:
                self._standing[node] = (interval_ns, now)

    def ask(self, node: int, verb: str, args: Mapping[str, Any]) -> int | None:
        """Send a request for an operation.

        `answer` takes the returned number. None: the node is not reachable.
        """
        number = self._pool.request(node, verb, args)
        if number is not None:
            self._awaited[number] = node
        return number

    def answer(self, number: int) -> Reply | None:
        """Return the answer to `ask`; None if there is none yet, or never will be."""
        return self._answers.pop(number, None)

    def give_up(self, number: int) -> None:
        """Stop waiting for the answer to `ask`."""
        if (node := self._awaited.pop(number, None)) is not None:
            self._told[number] = node
        self._answers.pop(number, None)

    def look(self) -> None:
        """Check every process, and report those that froze or continued."""
        self._looked_s = time.monotonic()
        for node, process in self._processes.items():
            before, after = self._states[node], process.observe()
            self._states[node] = after
            if before is ProcessState.RUNNING and after is ProcessState.FROZEN:
                text, lost = f"{self._spec.names(node)} frozen", self.lost(node)
                self._events.add("frozen", text, cause=process.cause, node=node, effect=lost)
            elif before is ProcessState.FROZEN and after is ProcessState.RUNNING:
                self._events.add(
                    "thawed", f"{self._spec.names(node)} runs again", cause=process.cause, node=node
                )

    def lost(self, node: int) -> str:
        """A node ended or froze. Return the effect on the leaders, as text. A clean stop has none."""
        history = self._history[node]
        self._parting[node] = tuple(history)
        self._leaderless_time.lost(node, time.monotonic())
        if not (state := self._processes[node].state).alive:
            self.controller.ended(node, state, time.monotonic())
        if state is ProcessState.STOPPED and self._processes[node].cause == "user":
            return ""
        groups = history[-1].snapshot.groups if history else ()
        leads = sum(group.role == "leader" for group in groups)
        if self._spec.groups > 1 and leads:
            return f"{leads} of {self._spec.groups} groups lost their leader"
        return "leader lost" if leads else ""

    def forget(self, node: int) -> None:
        """Drop a node's status, because its process ended or a new one began."""
        self._history[node].clear()
        self.returns.forget(self._processes[node])
        self._views[node].forget()
        self._outstanding.pop(node, None)
        self._standing.pop(node, None)
        self._awaited = {number: of for number, of in self._awaited.items() if of != node}
        self._told = {number: of for number, of in self._told.items() if of != node}
        self._bites.pop(node, None)
        self._states[node] = self._processes[node].state

    def receive(self, ready: Container[object] | None = None) -> None:
        """Receive a turn's answers on the ready sockets; without `ready`, all that have arrived."""
        statuses: dict[int, list[Reply]] = {}
        for answer in self._pool.receive(ready):
            if answer.reply.number == REPORT_NUMBER:
                self.on_report(answer.node, answer.reply.payload)
                continue
            if self._told.pop(answer.reply.number, None) is not None:
                continue
            if self._awaited.pop(answer.reply.number, None) is not None:
                self._answers[answer.reply.number] = answer.reply
                continue
            if self._outstanding.get(answer.node, (0, 0.0))[0] == answer.reply.number:
                del self._outstanding[answer.node]
            statuses.setdefault(answer.node, []).append(answer.reply)
        for node, replies in statuses.items():
            for reply in replies[-STATUSES_PER_TURN:]:
                self._take(node, reply)

    def _take(self, node: int, reply: Reply) -> None:
        """Keep an answer if it is a snapshot of the present process."""
        process = self._processes[node]
        try:
            if not reply.ok:
                raise msgspec.ValidationError(str(reply.payload))
            snapshot = self._views[node].take(reply.payload)
            if snapshot is not None and snapshot.node != node:
                raise msgspec.ValidationError(f"node {snapshot.node} answered for {node}")
        except msgspec.ValidationError:
            self.malformed += 1
            self._views[node].forget()
            return
        if snapshot is None:
            return  # It builds on an answer that we do not have. The next one will be complete.
        if snapshot.pid != process.pid:
            self._views[node].forget()
            return  # an answer of an earlier process, which was read after its end
        history = self._history[node]
        at_s = self._at_ns(node) / 1e9
        if process.home.host:  # the difference between the clocks is an estimate, and it changes
            at_s = min(time.monotonic(), max(at_s, history[-1].at_s) if history else at_s)
        known = history[-1].snapshot if history else snapshot
        if (known.pid, known.incarnation) != (snapshot.pid, snapshot.incarnation):
            history.clear()
        if not history:
            self._note_recovery(snapshot)
        else:
            self._note_faults(history[-1].snapshot.wal, snapshot)
        self._last[node] = replace(snapshot, return_report=None)
        remember(history, Seen(at_s, self._last[node]))
        outdate(history, self._instant_ns / 1e9 - HELD_S)
        if process.state is ProcessState.RUNNING:
            self._note_elections(snapshot, at_s)
        self.returns.take(snapshot, process.home.clock_ahead_ns, process.thawed_ns)
        if process.is_returning_as_planned and self._has_returned(process, snapshot):
            process.plan = NO_PLAN

    def _has_returned(self, process: NodeProcess, snapshot: NodeSnapshot) -> bool:
        if snapshot.uptime_ns > PLANNED_RETURN_NS_MAX:
            return True
        if snapshot.server is not None:
            return has_started(snapshot.server)
        return (way := self.returns.of(process)) is None or way.is_over

    def _note_recovery(self, snapshot: NodeSnapshot) -> None:
        """Report the recovery of a new process, if it read a log."""
        wal, node = snapshot.wal, snapshot.node
        if wal.recovered_frames:
            effect = f"{counted(wal.recovered_frames, 'WAL record')} read in {wal.recovery_ns / 1e6:.0f} ms"
            if wal.torn_tail_bytes:
                effect += f" · removed a half-written end of {counted(wal.torn_tail_bytes, 'byte')}"
            text = f"{self._spec.names(node)} recovered its log"
            self._events.add("recovered", text, cause="system", node=node, effect=effect)

    def _note_faults(self, before: WalSnapshot, snapshot: NodeSnapshot) -> None:
        """Report the first strike of a disk fault, and the total when the last fault is over."""
        node, after = snapshot.node, snapshot.wal
        # A short fault may begin and end between two answers.
        if after.faults or after.fault_bites > before.fault_bites:
            self._bites.setdefault(node, before.fault_bites)
        base = self._bites.get(node)
        if base is None:
            return
        hit = after.fault_bites - base
        if before.fault_bites <= base < after.fault_bites:
            text = f"{self._spec.names(node)}'s disk fault takes effect"
            self._events.add("fault bites", text, cause="system", node=node)
        if not after.faults:
            del self._bites[node]
            effect = f"it affected {counted(hit, 'operation')}" if hit else "it never took effect"
            text = f"{self._spec.names(node)}'s disk is healthy again"
            self._events.add("healed", text, cause="system", node=node, effect=effect)

    def _note_elections(self, snapshot: NodeSnapshot, now: float) -> None:
        for taken in self._leaderless_time.seen(snapshot, now):
            where = f" of group {taken.group}" if self._spec.groups > 1 else ""
            where += "".join(
                f" of {x.name}" for x in self._spec.parts if x.name and taken.node in x.nodes
            )
            how = INFERRED if snapshot.is_inferred else "observed"
            self._events.add(
                "leader",
                f"{self._spec.names(taken.node)} elected leader{where}{in_term(taken.term)} ({how})",
                cause="system",
                node=taken.node,
                effect=taken.effect,
                group=taken.group,
                ago_s=time.monotonic() - taken.took_s,
            )

    def answered_since(self, node: int, moment_s: float) -> bool:
        """Tell whether there is a snapshot of the present process that is newer than a time (monotonic)."""
        history = self._history[node]
        return bool(history) and history[-1].at_s >= moment_s

    def awaited(self, node: int) -> bool:
        """Tell whether a node has not sent its status for the newest instant yet."""
        return self._at_ns(node) < self._instant_ns

    def _at_ns(self, node: int) -> int:
        """Return the time of a node's newest status, on our clock."""
        return self._views[node].at_ns - self._processes[node].home.clock_ahead_ns

    def _common_instant_s(self) -> float:
        """Return the newest instant for which all running nodes have sent their status (monotonic seconds).

        A node without an answer for `HELD_S` is not waited for. Infinity if there is no such instant,
        because nodes that were only asked by `poll` answered at different times.
        """
        since_s = self._instant_ns / 1e9 - HELD_S
        running = [n for n, p in self._processes.items() if p.state is ProcessState.RUNNING]
        told = [{seen.at_s for seen in self._history[n] if seen.at_s >= since_s} for n in running]
        current = [instants for instants in told if instants]
        return max(set.intersection(*current), default=inf) if current else inf

    def frame(self, supervisor_pid: int) -> ClusterFrame:
        """Make a frame in which the statuses of all nodes are from the same instant."""
        return self._frame(supervisor_pid, self._common_instant_s())

    def newest_frame(self, supervisor_pid: int) -> ClusterFrame:
        """Make a frame with the newest status of each node. After `poll`, they differ by a few ms."""
        return self._frame(supervisor_pid, inf)

    def _frame(self, supervisor_pid: int, as_of_s: float) -> ClusterFrame:
        self._sequence += 1
        now = time.monotonic()
        frame = ClusterFrame(
            sequence=self._sequence,
            unix_ms=cluster_time.unix_ms(),
            cluster_id=self._spec.cluster_id,
            name=self._spec.name,
            supervisor_pid=supervisor_pid,
            groups=self._spec.groups,
            nodes=tuple(self._node(node, now, as_of_s) for node in sorted(self._processes)),
            events=self._events.since(0, EVENTS_MAX),
            recording=self.recording,
            faults=self.faults(),
            guests=self._spec.guests,
            server=self._spec.server,
            parts=self._spec.parts,
            declared=self._spec.declared,
            kind_name=self._spec.kind_name,
            started_unix_ms=self._started_unix_ms,
            clients=self._clients[1] if now < self._clients[0] + REPORT_S else None,
        )
        frame = self.with_knobs(frame)
        self._devices = (self._devices or DeviceWatch()) if frame.hardware else None
        if self._devices is not None:
            frame = self._devices.marked(frame, now)
        frame = self.controller.marked(self._progress.marked(frame, int(now * 1000)), now)
        self._note_obstacles(frame, min(as_of_s, now))
        return frame

    def _note_obstacles(self, frame: ClusterFrame, as_of_s: float) -> None:
        """Report what newly keeps a running node from storing entries, and when that is over.

        A frame may show an earlier instant than the frame before it. Such a frame is passed over.
        """
        if as_of_s < self._noted_s:
            return
        self._noted_s = as_of_s
        for part in frame.nodes:
            obstacle, before = frame.obstacle(part.node), self._obstacles.pop(part.node, None)
            if (
                obstacle is Obstacle.FAR_BEHIND
                and frame.unix_ms < part.process.since_unix_ms + 2_000
            ):
                obstacle = before  # every restart is behind at first, and has its own event
            was_stuck = part.fresh and before in (Obstacle.NO_PROGRESS, Obstacle.UNHEARD)
            if was_stuck and obstacle is None and part.node not in frame.healthy():
                obstacle = before  # it has only lost its leader
            if obstacle is not None:
                self._obstacles[part.node] = obstacle
            if obstacle is before or not part.fresh:
                continue
            kind, text = "healed", f"{self._spec.names(part.node)} is healthy again"
            if Obstacle.NO_VOTE in (obstacle, before):
                votes = "votes now" if obstacle is None else "is not a voter yet"
                votes = "is a learner" if part.node in frame.learners() else votes
                kind, text = "voter", f"{self._spec.names(part.node)} {votes}"
            elif obstacle is not None:
                kind, text = (
                    "hindered",
                    f"{self._spec.names(part.node)} is not healthy: {obstacle_text(frame, part.node)}",
                )
            elif part.returning and before in (Obstacle.NEEDS_SNAPSHOT, Obstacle.FAR_BEHIND):
                text += ", and still catching up"
            self._events.add(kind, text, cause="system", node=part.node)

    def _node(self, node: int, now: float, as_of_s: float) -> NodeFrame:
        process, history = self._processes[node], self._history[node]
        is_running = process.state is ProcessState.RUNNING
        parting = (
            None if is_running else parting_rates(self._parting.get(node, ()), min(now, as_of_s))
        )
        if not process.alive or not history:
            if (last := self._last.get(node)) is None:
                return NodeFrame(node, process.truth(), way_back=self.returns.of(process))
            known = last.server.known if last.server else None
            rest = replace(last, groups=(), links=())
            return NodeFrame(
                node,
                process.truth(),
                last_groups=last.groups,
                last_known=known,
                last_snapshot=rest,
                way_back=self.returns.of(process),
                parting_rates=parting,
            )
        seen = [each for each in history if each.at_s <= as_of_s] or history
        newest = seen[-1]
        age_ms = int((now - newest.at_s) * 1000)
        rates = rates_of(seen) if is_running else None
        return NodeFrame(
            node,
            process.truth(),
            newest.snapshot,
            age_ms,
            rates,
            parting_rates=parting,
            packets=packet_rates(seen),
            way_back=self.returns.of(process),
        )
