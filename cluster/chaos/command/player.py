"""Plays a scenario beside a command, which may end at any step."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Final

from cluster.chaos.player import Player
from cluster.chaos.scenario import Step, parse_command
from wal.faults.draws import Stream

FIRST_FAULT_MS: Final = (500, 1_500)
"""When a nemesis begins. The length of the command is unknown, so it does not wait for a whole interval."""
_REPAIRS: Final = ("heal", "start", "resume")


@dataclass(slots=True, kw_only=True)
class CommandPlayer(Player):
    """It cannot see the command's writes, so a step that expects some, or none, waits for `failover_s`."""

    failover_s: float
    _played: int = 0
    _steps: list[Step] = field(default_factory=list)

    def count_from_now(self) -> None:
        """See `Player`."""
        scenario, seed = self.evidence.scenario, self.evidence.seed
        self._steps = scenario.steps_of(seed)
        self._delay = self.now()
        if self._steps and not scenario.step:
            first_s = Stream(seed, "first fault").between(*FIRST_FAULT_MS) / 1000
            self._delay -= max(0, self._steps[0].at - first_s)

    def missed(self) -> list[Step]:
        """Return the steps whose faults the command had to meet, and that have not been played."""
        rest = (step for step in self._steps[self._played :] if step.do and not step.optional)
        return [x for x in rest if not x.fault or parse_command(x.do).verb.word not in _REPAIRS]

    def _do(self, step: Step, number: int) -> None:
        Player._do(self, step, number)
        self._played = number

    def _expect(self, what: str) -> Generator[None, None, str]:
        if what in ("writes", "no writes"):
            yield from self._until(lambda: False, self.failover_s)
            return ""
        return (yield from Player._expect(self, what))
