"""The steps of the demo: the faults that it causes while it writes.

The steps are in `tour.toml`, a scenario like any other.
Each step has its time as a share of the run. A step explains what it does, does it, and checks with the
kernel that the fault took effect. Then it measures how long the next write takes to be acknowledged.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from cluster.chaos.demo.writer import Writer
from cluster.chaos.scenario import load, parse_command
from cluster.faults.actions import ActionResult
from cluster.local import LocalCluster
from cluster.view.frames import ProcessState

ACK_TIMEOUT_S: Final = 20.0
CATCH_UP_TIMEOUT_S: Final = 60.0
ELECTION_TIMEOUT_S: Final = 60.0

Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Fault:
    """One event of the tour, as it happened."""

    kind: str
    target: str
    nodes: tuple[int, ...]
    at_s: float
    proof: str
    """The process state afterwards; empty if the effect could not be shown."""
    next_write_ms: float | None
    """Time from the event to the next acknowledged write; None if there was none in time."""


@dataclass(frozen=True, slots=True)
class Step:
    """One step: its time as a share of the run, the verb, the nodes, and the text for people."""

    share: float
    action: str
    selector: str
    caption: str
    halts: bool = False
    """Whether too few nodes remain for a majority. Then the next write is acknowledged only after the
    following step."""


def steps_for(nodes: int) -> tuple[Step, ...]:
    """Return the tour for a cluster of this size. No more than a minority is down at any time."""
    tour = load(Path(__file__).with_name("tour.toml" if nodes > 2 else "tour-small.toml"))
    steps = []
    for step in tour.step:
        verb, selector, options = parse_command(step.do)
        assert not any((options, step.name)), "the demo would ignore these"
        halts = step.expect == "no writes"
        steps.append(Step(step.at / tour.seconds, verb.name, selector, step.say, halts))
    return tuple(steps)


class Tour:
    """Runs the steps on a cluster while a writer writes to it."""

    def __init__(self, cluster: LocalCluster, writer: Writer, say: Say) -> None:
        """`say` prints one line of the event log."""
        self.faults: list[Fault] = []
        self._cluster = cluster
        self._writer = writer
        self._say = say
        self._frozen: tuple[int, ...] = ()
        self._halted_at: float | None = None

    def run(self, steps: tuple[Step, ...], started: float, seconds: float) -> Iterator[None]:
        """Do each step when it is due. Yields while it waits, so that the caller can show progress."""
        for number, step in enumerate(steps, 1):
            while time.monotonic() < started + step.share * seconds:
                yield
            self.do(step, started, f"{number}/{len(steps)}")
            yield

    def heal(self) -> None:
        """Resume or start every node that does not run, and wait until all have caught up."""
        frame = self._cluster.frame()
        for state, verb in ((ProcessState.FROZEN, "resume"), (None, "start")):
            nodes = [
                part.node
                for part in frame.nodes
                if part.process.state is state or (state is None and not part.process.state.alive)
            ]
            if nodes:
                self._cluster.act(verb, ",".join(f"n{node}" for node in nodes))
        nodes_count = len(frame.nodes)
        self._cluster.wait_for(
            lambda now: len(now.caught_up()) == nodes_count,
            CATCH_UP_TIMEOUT_S,
            "a replica has not caught up",
        )

    def do(self, step: Step, started: float, place: str) -> None:
        """Do one step now. Returns when its effect was measured.

        `place` ("2/6") and the verb name it in the events, together with the measured effect.
        """
        self._say(step.caption)
        selector = self._resolved(step)
        moment = time.monotonic()
        with self._cluster.as_step(f"{place} {step.action} {step.selector}"):
            result = self._cluster.act(step.action, selector)
            if step.action == "pause":
                self._frozen = result.nodes
            names = ",".join(f"n{node}" for node in result.nodes)
            done = time.monotonic()  # earlier writes may have reached the old leader
            next_write_ms, effect = self._measure(step, done)
            proof = self._proof(step.action, result)
            # Only the writer knows which writes were acknowledged.
            acked = f"{effect} · {self._writer.acked:,} acked"
            self._cluster.mark(f"{step.action} {names}: measured", acked)
        self.faults.append(
            Fault(step.action, names, result.nodes, moment - started, proof, next_write_ms)
        )
        seen = f"{names} {_STATES[step.action].value}, says the kernel"
        self._say(f"  {seen if proof else f'{names}: NOT PROVED'}; {effect}")

    def _measure(self, step: Step, done: float) -> tuple[float | None, str]:
        """Return how long after `done` the next write was acknowledged (ms), with a text about it."""
        if step.halts:
            self._halted_at = done
            return None, "no write can be acked until it is back"
        acked_at = self._writer.wait_for_ack_after(done, ACK_TIMEOUT_S)
        if acked_at is None:
            return None, f"no new write acked in {ACK_TIMEOUT_S:.0f} s"
        if self._halted_at is not None:
            halted_ms = (acked_at - self._halted_at) * 1000
            self.faults[-1] = replace(self.faults[-1], next_write_ms=halted_ms)
            self._halted_at = None
        next_write_ms = (acked_at - done) * 1000
        return next_write_ms, f"next write acked in {next_write_ms:.0f} ms"

    def _resolved(self, step: Step) -> str:
        """Replace the selectors for the leader, and the one that only the tour knows, by node names.

        On a busy machine an election may be under way. Then the step waits until it ends.
        """
        if step.selector == "frozen":
            return ",".join(f"n{node}" for node in self._frozen)
        if step.selector not in ("leader", "follower"):
            return step.selector
        frame = self._cluster.wait_for(
            lambda now: len(now.following()) >= min(2, len(now.nodes)),
            ELECTION_TIMEOUT_S,
            "no leader with a follower",
        )
        leader = frame.leader()
        if step.selector == "leader":
            return f"n{leader}"
        return f"n{next(node for node in frame.following() if node != leader)}"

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
