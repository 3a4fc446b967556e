"""Plays a scenario beside a command, which may end at any step."""

import contextlib
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from typing import ClassVar, Final, override

from msgspec.structs import replace

from cluster.common.exits import CommandError
from cluster.emulator.status import dlog, kafka
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.selectors import select
from cluster.testing.chaos.evidence.record import SAMPLE_S, PlayedStep
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.expectations import OF_WRITES
from cluster.testing.chaos.scenario.nemesis import draw_turns
from cluster.testing.chaos.scenario.script import AimedStep, Nemesis, Step
from wal.faults.draws import Stream

_REPAIRS: Final = ("heal", "start", "resume")


@dataclass(slots=True, kw_only=True)
class CommandPlayer(Player):
    """It cannot see the command's writes, so a step that expects some, or none, waits for `failover_s`."""

    failover_s: float
    _played: int = 0
    _busy_s: ClassVar[float] = 0.0
    """The driver must see the end of the command before a further fault counts."""

    def missed(self) -> list[Step]:
        """Return the steps whose faults the command had to meet, and that have not been played."""
        rest = (
            step for step in self._planned_steps()[self._played :] if step.do and not step.optional
        )
        return [x for x in rest if not x.fault or x.fault.verb.word not in _REPAIRS]

    @override
    def _planned_steps(self) -> list[Step]:
        scenario, seed = self.evidence.scenario, self.evidence.seed
        kinds, steps = scenario.nemesis.faults, replace(scenario, nemesis=Nemesis()).steps_of(seed)
        times = {"interval_s": scenario.nemesis.interval_s, "seconds": scenario.seconds}
        turns = draw_turns(kinds, scenario.cluster.nodes, seed, target=scenario.kind, **times)
        for turn, (at, fault) in enumerate(turns):
            shape = (AimedStep, AimedStep, Step)[turn // len(kinds) % 3]
            steps.append(scenario.nemesis.step(shape, at, fault))
        return sorted(steps, key=lambda step: step.at)

    @override
    def _target(self, seed: int) -> int | None:
        """Prefer the leader of a partition, because Kafka's clients hardly notice the loss of a controller."""
        frame = self.system.frame()
        names = [f"{x.log}/{x.number}" for x in dlog.partitions(frame)]
        names += [f"{x.topic}/{x.number}" for x in kafka.partitions(frame) if not x.is_internal]
        if names:
            with contextlib.suppress(CommandError):  # it has no leader now
                return select(f"leader:{Stream(seed, 'target').pick(names)}", frame).nodes[0]
        return frame.leader()

    @override
    def _wait_until_due(self, at: float, number: int) -> Iterator[None]:
        """The pause of a nemesis counts from the recovery, because a JVM may need all of it to restart."""
        scenario = self.evidence.scenario
        if self._fault and not scenario.step and not scenario.mix:
            deadline = at + self._delay + self._timeout_s
            while self._is_recovering() and self.now() < deadline:
                yield from self._until(lambda: False, SAMPLE_S)
            self._delay = max(self._delay, self.now() + scenario.nemesis.interval_s - at)
        yield from Player._wait_until_due(self, at, number)

    def _is_recovering(self) -> bool:
        """Under the command's own faults, the cluster need not become healthy."""
        frame = self.system.frame()
        if standing := {fault.number for fault in frame.faults if fault.ended_unix_ms is None}:
            return self._fault in standing
        running = sum(part.process.state.alive for part in frame.nodes)
        return len(frame.healthy()) < running or bool(frame.late_brokers())

    @override
    def _do(self, step: Step, number: int, played: PlayedStep) -> None:
        Player._do(self, step, number, played)
        self._played = number

    @override
    def _expect(self, what: Expectation) -> Generator[None, None, str]:
        if what in OF_WRITES:
            yield from self._until(lambda: False, self.failover_s)
            return ""
        return (yield from Player._expect(self, what))
