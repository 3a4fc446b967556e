"""Records a simulated run, so that the dashboard, `replay` and `export` can show it like a real cluster.

There is a frame every 50 virtual ms and at every event. The clock shows virtual time, starting at 1970-01-01
00:00. Values that a simulated node does not have (process id, memory, CPU time, bytes per lane) are unknown.
"""

import time
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, override

from cluster.emulator.knobs.nodes import with_policy, with_texts
from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.status.ballots import EventFilter
from cluster.emulator.status.elections import who_elected
from cluster.emulator.status.events import Cause, Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.messages import MessageRecord, merged
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.rates import HISTORY_MAX, Seen, parting_rates, rates_of, remember
from cluster.emulator.status.states import ProcessState
from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.campaigns.judges import WorldResult
from cluster.testing.sim.checks.coverage import Coverage
from cluster.testing.sim.world.liveness.phase import LASTING_NUMBER
from cluster.testing.sim.world.node import CLUSTER_ID, SimNode
from cluster.testing.sim.world.noting import NotingWorld
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import ScheduledFault
from cluster.testing.sim.world.world import World
from node.hardware.notation import texts_of
from node.raft.messages import Message
from node.raft.types import GroupId, NodeId, Role
from node.status.metrics import NodeSnapshot
from node.status.status import group_row, links, own_lag, wal_snapshot, writes_snapshot
from wal.common.quantities import MS

RECORDING_BYTES: Final = 64 << 20
_FRAME_NS: Final = 50 * MS
_WAIT_S: Final = 0.001


@dataclass(slots=True)
class Life:
    """What frames say about a node's process."""

    since_ms: int = 0
    starts: int = 0
    history: deque[Seen] = field(default_factory=lambda: deque(maxlen=HISTORY_MAX))


@dataclass(slots=True)
class _Tale:
    """Frames and events for the recorder."""

    recorder: Recorder
    sequence: int = 0
    events: list[Event] = field(default_factory=list)
    recorded: int = 0
    messages_to: int = 0
    lives: defaultdict[NodeId, Life] = field(default_factory=lambda: defaultdict(Life))
    leaders: dict[GroupId, tuple[int, NodeId]] = field(default_factory=dict)


class RecordedWorld(NotingWorld):
    """A world that is recorded."""

    def __init__(self, plan: Plan, recorder: Recorder) -> None:
        """Write to `recorder`, which the caller closes."""
        self._tale = _Tale(recorder)
        super().__init__(plan, coverage=Coverage())
        self.heap.at(0, self._film)
        self._filter = EventFilter(plan.groups)
        self.messages.on_rare = self._tell

    # ---- events --------------------------------------------------------------------------

    def happened(
        self, kind: str, text: str, node: int | None = None, effect: str = "", fault: str = ""
    ) -> None:
        """Keep an event, and make a frame of this moment."""
        tale = self._tale
        number = len(tale.events) + 1
        cause: Cause = "user" if fault else "system"
        tale.events.append(
            Event(number, self._now_ms(), cause, kind, node, text, effect, step=fault)
        )
        self._frame()

    def _tell(self, record: MessageRecord) -> None:
        if (notice := self._filter.take(record)) is not None:
            self.happened(notice.kind, notice.text, notice.node, notice.effect)

    @override
    def note_lasting(self, text: str) -> None:
        """See `LiveWorld`."""
        super().note_lasting(text)
        self.happened("fault", text, fault="liveness")

    @override
    def fault_began(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """See `World`."""
        super().fault_began(fault, victims)
        if fault.number == LASTING_NUMBER:
            return
        names = ", ".join(f"n{node}" for node in victims)
        where = "" if len(victims) == len(self.nodes) else f" {names}"
        amount = f" {fault.amount}" if fault.amount else ""
        text = f"{fault.kind.value}{amount}{where}"
        node = victims[0] if len(victims) == 1 else None
        effect = f"for {fault.duration_ns / 1e6:.0f} ms"
        self.happened("fault", text, node, effect, fault=f"fault {fault.number}")

    @override
    def started(self, node: SimNode) -> None:
        """See `NodeWorld`."""
        super().started(node)
        life = self._tale.lives[node.node]
        life.since_ms, life.starts = self._now_ms(), life.starts + 1
        life.history.clear()
        if node.incarnation > 1:
            self.happened("started", f"n{node.node} started", node.node)

    @override
    def stopped(self, node: SimNode) -> None:
        """See `NodeWorld`."""
        super().stopped(node)
        self._tale.lives[node.node].since_ms = self._now_ms()

    @override
    def died(self, node: SimNode, reason: str) -> None:
        """See `NodeWorld`."""
        super().died(node, reason)
        self.happened("crashed", f"n{node.node} ended by itself: {reason}", node.node)

    @override
    def refused(self, node: SimNode, error: Exception) -> None:
        """See `NodeWorld`."""
        super().refused(node, error)
        self.happened("crashed", f"n{node.node} refuses to start: {error}", node.node)

    @override
    def turned(self, node: SimNode, messages: Sequence[Message], requests: int) -> None:
        """See `NodeWorld`."""
        super().turned(node, messages, requests)
        for number, group in node.multi.groups.items():
            core = group.core
            led = self._tale.leaders.get(number, (0, NodeId(0)))
            if core.role is Role.LEADER and core.term > led[0]:
                self._tale.leaders[number] = (core.term, node.node)
                where = f" of group {number}" if self.plan.groups > 1 else ""
                text = f"n{node.node} elected leader{where} in term {core.term}"
                self.happened("leader", text, node.node, who_elected(core.elected_by))

    # ---- frames --------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return self.heap.now // MS

    def _film(self) -> None:
        self._frame()
        self.heap.after(_FRAME_NS, self._film)

    def _frame(self) -> None:
        tale = self._tale
        tale.sequence += 1
        frame = ClusterFrame(
            sequence=tale.sequence,
            unix_ms=self._now_ms(),
            cluster_id=CLUSTER_ID.hex(),
            name=f"{self.plan.profile or 'schedule'}-{self.plan.seed}",
            supervisor_pid=0,
            groups=self.plan.groups,
            nodes=tuple(
                frame_of_node(node, tale.lives[node.node], self.heap.now)
                for node in self.nodes.values()
            ),
            events=tuple(tale.events[-64:]),
            knobs=knobs_of(self) if self.plan.machines else None,
            started_unix_ms=0,
        )
        messages, tale.messages_to = self.messages.since(tale.messages_to, None)
        write_frame(tale.recorder, frame, tale.events[tale.recorded :], messages)
        tale.recorded = len(tale.events)


def knobs_of(world: World) -> Knobs:
    """Return the first timers and policy of a world, with its present hardware."""
    knobs = Knobs(nodes=len(world.operator.wish), **world.plan.timers._asdict())
    return with_texts(with_policy(knobs, world.plan.policy), texts_of(world.machines))


def frame_of_node(node: SimNode, life: Life, at_ns: int) -> NodeFrame:
    """Return a node's part of a frame at a virtual time, and add it to its `life`."""
    state = ProcessState.RUNNING if node.up else ProcessState.KILLED
    if node.up and node.paused:
        state = ProcessState.FROZEN
    if node.out:
        state = ProcessState.CRASHED
    last_log = (node.out,) if node.out else ()
    truth = ProcessTruth(state, "system", life.since_ms, life.starts, last_log=last_log)
    if not node.up:
        if not life.history:
            return NodeFrame(node.node, truth)
        last = life.history[-1].snapshot
        rest = replace(last, groups=(), links=())
        parting = parting_rates(life.history, at_ns / 1e9)
        return NodeFrame(
            node.node, truth, last_groups=last.groups, last_snapshot=rest, parting_rates=parting
        )
    now = node.clock.now_ns()
    uptime_ns = (at_ns // MS - life.since_ms) * MS
    fetch = transfer.fetch if (transfer := node.multi.snapshot_transfer) else None
    snapshot = NodeSnapshot(
        node=node.node,
        incarnation=node.incarnation,
        pid=0,
        uptime_ns=uptime_ns,
        groups=tuple(
            group_row(group, now, now - uptime_ns) for group in node.multi.groups.values()
        ),
        wal=wal_snapshot(node.store),
        links=links(node.multi.detector, now),
        writes=writes_snapshot(node.multi),
        lag=own_lag(node.multi, now),
        hardware=node.hardware_use(),
        fetch_bytes=fetch.got if fetch else 0,
        fetch_size=fetch.size if fetch else 0,
    )
    remember(life.history, Seen(at_ns / 1e9, snapshot))
    return NodeFrame(node.node, truth, snapshot, 0, rates_of(life.history))


def messages_of(plan: Plan) -> tuple[WorldResult | SeedFailure, list[MessageRecord]]:
    """Run a plan, and return its outcome and all its messages."""
    world = NotingWorld(plan, coverage=Coverage())
    found: list[MessageRecord] = []
    version = 0

    def collect() -> None:
        nonlocal version
        records, version = world.messages.since(version, None)
        found.extend(records)
        world.heap.after(_FRAME_NS, collect)

    collect()
    outcome = outcome_of(world)
    return outcome, merged(found, world.messages.since(version, None)[0])


def recorder_in(directory: Path, name: str, groups: int) -> Recorder:
    """Begin the recording of a simulated run. Raises OSError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    header = RunHeader(CLUSTER_ID.hex(), name, groups, supervisor_pid=0, started_unix_ms=0)
    return Recorder(directory, header, RECORDING_BYTES)


def write_frame(
    recorder: Recorder, frame: ClusterFrame, events: list[Event], messages: list[MessageRecord]
) -> None:
    """Record a frame, with the events and messages that are new."""
    document = frame.encode()
    while not recorder.record(document, events, messages=messages):
        time.sleep(_WAIT_S)  # the simulator is faster than the disk


def record_run(plan: Plan, directory: Path) -> WorldResult | SeedFailure:
    """Run a plan and record it in a directory, as a supervisor does. OSError if it cannot begin."""
    recorder = recorder_in(directory, f"{plan.profile or 'schedule'}-{plan.seed}", plan.groups)
    try:
        world = RecordedWorld(plan, recorder)
        outcome = outcome_of(world)
        verdict = "failed" if isinstance(outcome, SeedFailure) else "held"
        text = outcome.text if isinstance(outcome, SeedFailure) else "every check held"
        world.happened("verdict", f"{verdict}: {text}")
    finally:
        recorder.close()
    return outcome
