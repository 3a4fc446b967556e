"""The demo's tour: plays the scenario `tour.toml`, and measures each step.

After each command, the tour checks the state of the processes with the kernel, and measures the time until
the next write is acknowledged.
"""

import secrets
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, override

import msgspec

from cluster.common.exits import CommandError, OperationFailedError
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import Action
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.figures import figures_of, rate_text
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S, Player, Problem
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.expectations import Expect
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.load.demo import DemoWriter

_SLOW_DISK: Final = "disk-slow"
_SLOW_DISK_MS: Final = 600_000
"""The next step heals it, however long a presenter talks."""
_WATCH_S: Final = 2.2
"""A little more than the time that a frame's latencies cover."""

Say = Callable[[str], None]
Countdown = Callable[[str, float], None]
"""Gets the caption of the next step and the seconds until it is due. Returns when the step may begin."""


@dataclass(frozen=True, slots=True)
class TourEvent:
    """One step of the tour, as it happened."""

    kind: str
    target: str
    nodes: tuple[int, ...]
    at_s: float
    proof: str
    """The process state afterwards; empty if the effect could not be shown."""
    next_write_ms: float | None
    """Time from the event to the next acknowledged write; None if there was none in time."""
    effect: str = ""
    """For a slow disk: what `batching_change` says, if the tour had the time to measure."""


def load_tour(nodes: int, *, slow: bool = False) -> Scenario:
    """Return the tour for a cluster of this size. In slow motion, writes are too rare to share an fsync."""
    tour = load(Path(__file__).with_name("tour.toml" if nodes > 2 else "tour-small.toml"))
    steps = (step for step in tour.step if not (slow and _slows_disk(step)))
    return msgspec.structs.replace(tour, step=tuple(steps))


def _slows_disk(step: Step) -> bool:
    return step.fault is not None and step.fault.verb.name == _SLOW_DISK


def batching_change(before: ClusterFrame, after: ClusterFrame, node: int) -> str:
    """Say what a slow disk has done to a node and to the cluster; empty if a metric is unknown.

    The sizes of the input vary, so the node is compared with the leader, which logs the same entries.
    """
    if (leader := after.leader()) is None or leader == node:
        return ""
    slow, fast = after.node(node).rates, after.node(leader).rates
    old_ms, new_ms = figures_of(before).p50_ms, figures_of(after).p50_ms
    if not (
        slow and fast and slow.entries_per_fsync and fast.entries_per_fsync and old_ms and new_ms
    ):
        return ""
    return (
        f"{slow.entries_per_fsync:.1f} entries/fsync (leader {fast.entries_per_fsync:.1f}),"
        f" {rate_text(slow.wal_bytes_per_s)} (leader {rate_text(fast.wal_bytes_per_s)}),"
        f" median write {old_ms:.1f} → {new_ms:.1f} ms"
    )


def step_label(step: Step, number: int, count: int) -> str:
    """Return the name of a step in the cluster's events: "1/7 kill leader"."""
    assert step.fault is not None
    verb, selector = step.fault.verb, step.fault.selector
    what = "slow disk" if verb.name == _SLOW_DISK else f"{verb.name} {selector}"
    return f"{number}/{count} {what}"


def check_steps(events: Sequence[TourEvent]) -> list[Finding]:
    """Return the findings on the steps. One without a proof or a later write has shown nothing."""
    doubtful = {
        "every fault took effect": [x.kind for x in events if not x.proof],
        "writes went on after every fault": [x.kind for x in events if x.next_write_ms is None],
    }
    return [
        Finding(name, Verdict.UNKNOWN if kinds else Verdict.PASS, ", ".join(kinds))
        for name, kinds in doubtful.items()
    ]


class TourPlayer(Player):
    """Plays a scenario while `writer` writes. A missing write is recorded, and does not end the tour."""

    def __init__(
        self,
        cluster: LocalCluster,
        writer: DemoWriter,
        say: Say,
        scenario: Scenario,
        countdown: Countdown | None = None,
        *,
        evidence: Evidence | None = None,
    ) -> None:
        """Start the clock. `say` prints one line. `countdown` lets a person decide when a step begins."""
        started = time.monotonic()
        evidence = evidence or Evidence(scenario, secrets.randbits(32))
        super().__init__(cluster, evidence, lambda: time.monotonic() - started, tell=say)
        self.faults: list[TourEvent] = []
        self.write_timeout_s = STEP_TIMEOUT_S
        self._cluster = cluster
        self._writer = writer
        self._countdown = countdown
        self._began_s = 0.0
        self._acted_at: list[float] = []
        """For each event, the monotonic time at which its command returned."""

    @override
    def play_step(self, step: Step, number: int) -> Generator[None, None, Problem | None]:
        """Play a step, and report its effect. Raises `CommandError`."""
        self._began_s = self.now()
        before = self._cluster.last_frame() if _slows_disk(step) else None
        with self._cluster.as_step(step_label(step, number, len(self.evidence.scenario.step))):
            if self.faults and self.faults[-1].kind == _SLOW_DISK:
                self._cluster.disk.heal(self.faults[-1].target)
            problem = yield from super().play_step(step, number)
            if before is not None:
                yield from self._watch_disk(step, before)
            event = self.faults[-1]
            if step.expect is Expect.NO_WRITES:
                if problem is not None:
                    raise OperationFailedError(problem[1])
                effect = "no write can be acked until it is back"
            elif event.next_write_ms is None:
                effect = f"no new write acked in {self.write_timeout_s:.0f} s"
            else:
                effect = f"next write acked in {event.next_write_ms:.0f} ms"
            acked = f"{effect} · {self._writer.acked:,} acked"
            self._cluster.mark(f"{event.kind} {event.target}: measured", event.effect or acked)
        state = f": {event.proof or 'NOT PROVED'}"
        if event.proof and event.kind in _STATES:
            state = f" {_STATES[event.kind].value}, confirmed by the kernel"
        self._announce(f"  {event.target}{state}; {event.effect or effect}")
        return None

    def _watch_disk(self, step: Step, before: ClusterFrame) -> Iterator[None]:
        """Wait until a sync was delayed, and compare the metrics unless that would make the tour longer."""
        event, began_s = self.faults[-1], self.now()
        next_s = min((x.at for x in self.evidence.scenario.step if x.at > step.at), default=0)
        watch_s = _WATCH_S if step.at + _WATCH_S <= next_s else 0
        while self.now() < began_s + watch_s:
            yield
        while True:
            after = self._cluster.last_frame()
            delayed = sum(x.strikes for x in after.faults if x.action == _SLOW_DISK)
            if delayed or self.now() > began_s + self.write_timeout_s:
                break
            yield
        self.faults[-1] = replace(
            event,
            proof=f"slow syncs: {delayed:,}" if delayed else "",
            effect=batching_change(before, after, event.nodes[0]) if watch_s else "",
        )

    @override
    def _wait_until_due(self, at: float, number: int) -> Iterator[None]:
        if self._countdown is None:
            yield from super()._wait_until_due(at, number)
            return
        steps = self.evidence.scenario.step
        caption = "the end: heal, read every put back, compare"
        if number <= len(steps):
            caption = f"step {number}/{len(steps)}: {steps[number - 1].say}"
        self._countdown(caption, at - (steps[number - 2].at if number > 1 else 0))
        yield

    @override
    def _default_duration(self, verb: Action, step: Step) -> Options:
        if _slows_disk(step):
            return {"for_ms": _SLOW_DISK_MS}
        return {}  # a presenter may pause for any time, and the cluster ends with the demo

    @override
    def _give_up(self, step: Step, error: CommandError) -> None:
        raise error

    @override
    def _announce(self, text: str) -> None:
        self.evidence.story.append((round(self.now(), 3), text))
        self.tell(text)

    @override
    def _end(self, steps: list[Step]) -> None:
        """Record nothing: the tour also goes on after a step that failed. See `check_steps`."""

    @override
    def _report(self, fault: Fault, result: ActionResult) -> None:
        self._acted_at.append(time.monotonic())  # earlier writes may have reached the old leader
        kind, names = fault.verb.name, self.evidence.names.join(result.nodes)
        if kind == "pause":
            self._names["frozen"] = names  # not the nodes that the user has paused
        proof = self._proof(kind, result) if kind in _STATES else ""
        self.faults.append(TourEvent(kind, names, result.nodes, self._began_s, proof, None))

    @override
    def _wait_for_write(self, seconds: float) -> Generator[None, None, bool]:
        """Also record the time to this write, for this step and for one that had stopped all writes."""
        last, steps = len(self.faults) - 1, self.evidence.scenario.step
        if steps[last].expect is Expect.WRITES:
            seconds = self.write_timeout_s
        acked_at = self._writer.wait_for_ack_after(self._acted_at[-1], seconds)
        yield
        if acked_at is None:
            return False
        follows_outage = last > 0 and steps[last - 1].expect is Expect.NO_WRITES
        for index in (last - 1, last) if follows_outage else (last,):
            next_write_ms = (acked_at - self._acted_at[index]) * 1000
            self.faults[index] = replace(self.faults[index], next_write_ms=next_write_ms)
        return True

    def _proof(self, action: str, result: ActionResult) -> str:
        """Check the process state of every node that the step names."""
        frame = self._cluster.last_frame()
        wanted = _STATES[action]
        parts = []
        for node in result.nodes:
            process = frame.node(node).process
            if process.state is not wanted:
                return ""
            detail = f"signal {process.signal}" if process.signal else f"pid {process.pid}"
            parts.append(f"n{node} {process.state.value} ({detail})")
        return ", ".join(parts)


_STATES: Final = {
    "kill": ProcessState.KILLED,
    "start": ProcessState.RUNNING,
    "pause": ProcessState.FROZEN,
    "resume": ProcessState.RUNNING,
}
