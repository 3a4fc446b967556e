"""Plays the steps of a scenario on a system: real nodes, simulated ones, or another product.

`play` is a generator that yields while it waits. So real time and the simulator's time can both drive it.
If a step takes long, the later ones move by that time. So a slow machine plays the same story.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from typing import Final, Protocol

from cluster.chaos.evidence import Evidence
from cluster.chaos.scenario import Step, parse_command
from cluster.check.verdict import Finding, Verdict
from cluster.faults.actions import ActionResult
from cluster.faults.fault import names_of
from cluster.system.exits import CommandError, NoClusterError, UsageError
from cluster.system.text import printable
from cluster.view.conditions import parse_conditions
from cluster.view.frames import ClusterFrame
from node.faults import FOR_MS_MAX
from wal.faults.draws import Stream

PATIENCE_S: Final = 20.0
"""How long a step waits for what it expects, or for a leader to strike. It is no measure of speed."""
SILENCE_S: Final = 1.0
"""How long "no writes" watches."""
_OPTIONAL_S: Final = 2.0
"""How long an optional step is tried."""
_LATE_S: Final = 0.2
"""A step that is later than this moves the following ones."""


class System(Protocol):
    """What a scenario needs from a cluster. `LocalCluster` explains the methods."""

    def frame(self) -> ClusterFrame:
        """Return the state of all nodes."""

    def act(
        self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
    ) -> ActionResult:
        """Run a verb. Raises `CommandError`."""


@dataclass(slots=True)
class Player:
    """One play. It adds what it says and finds to `evidence`. Times are seconds since the run began."""

    system: System
    evidence: Evidence
    now: Callable[[], float]
    newest_write: Callable[[], float]
    """When the newest acknowledged write began."""
    tell: Callable[[str], None]
    _names: dict[str, str] = field(default_factory=dict)
    _fault: int = 0

    def play(self) -> Iterator[None]:
        """Do all steps, and wait for the end. The first step that does not hold ends the play."""
        scenario, late = self.evidence.scenario, 0.0
        steps = scenario.steps_of(self.evidence.seed)
        for number, step in enumerate(steps, 1):
            while self.now() < step.at + late:
                yield
            if not step.optional:
                late = max(late, self.now() - step.at - _LATE_S)
            elif self.now() > scenario.seconds + late + PATIENCE_S:
                self.evidence.left_out.append(step.do)
                continue
            problem = yield from self._step(step, number)
            if problem is not None:
                self.evidence.found.append(
                    Finding("steps", problem[0], f"step {number}: {problem[1]}")
                )
                return
        yield from self._until(lambda: self.now() >= scenario.seconds + late, scenario.seconds)
        reason = f"{len(steps) - len(self.evidence.left_out)} of {len(steps)} steps were played as expected"
        self.evidence.found.append(Finding("steps", Verdict.PASS, reason))

    def _step(self, step: Step, number: int) -> Generator[None, None, tuple[Verdict, str] | None]:
        """Do one step. Return what went wrong, if anything did."""
        self._say(step.title)
        self._say(step.say)
        deadline = self.now() + (_OPTIONAL_S if step.optional else PATIENCE_S)
        while step.do:
            try:
                self._do(step, number)
                break
            except CommandError as error:
                if isinstance(error, NoClusterError):
                    raise
                is_hopeless = isinstance(error, UsageError) or self.now() > deadline
                if is_hopeless and step.optional:
                    self.evidence.left_out.append(step.do)
                    self._say(f"  left out: {step.do}: {error}")
                    return None
                if is_hopeless:
                    return Verdict.UNKNOWN, f"`{step.do}` could not be done: {error}"
            yield from self._until(lambda: False, 0.1)  # an election may be under way
        if step.expect and (problem := (yield from self._expect(step.expect))):
            return Verdict.UNKNOWN if step.expect == "strike" else Verdict.FAIL, problem
        return None

    def _do(self, step: Step, number: int) -> None:
        verb, selector, given = parse_command(step.do)
        shown = {**given, **({"peer": self._named(str(given["peer"]))} if "peer" in given else {})}
        options = dict(shown)
        if "for_ms" in verb.options:  # it must also end if this program dies
            scenario = self.evidence.scenario
            left_s = max(1, scenario.seconds - step.at)
            if verb.word != "swizzle":  # its duration sets its pace
                left_s += PATIENCE_S * (1 + sum(bool(one.expect) for one in scenario.step))
            options.setdefault("for_ms", min(FOR_MS_MAX, round(1000 * left_s)))
        seed = Stream(self.evidence.seed, "step", number).below(1 << 32)
        result = self.system.act(verb.name, self._named(selector), seed=seed, **options)
        self._names[step.name] = names = names_of(result.nodes)
        self._fault = result.fault or self._fault
        if step.optional and result.fault:
            self.evidence.optional.append(result.fault)
        self._say(
            f"  {verb.line(selector, shown)}"
            + ("" if selector in (names, "all") else f"  ({names})")
        )

    def _named(self, selector: str) -> str:
        return ",".join(self._names.get(term, term) for term in selector.split(","))

    def _expect(self, what: str) -> Generator[None, None, str]:
        """Wait for something. Return what is wrong; nothing if it held."""
        began, late = self.now(), f"not within {PATIENCE_S:.0f} s"
        if what == "no writes":
            wrote = yield from self._until(lambda: self.newest_write() > began, SILENCE_S)
            return "a write was acknowledged, but none was expected" if wrote else ""
        if what == "writes":
            wrote = yield from self._until(lambda: self.newest_write() > began)
            return "" if wrote else f"no write was acknowledged within {PATIENCE_S:.0f} s"
        if what == "strike":
            struck = yield from self._until(self._has_struck)
            return "" if struck else f"the fault did not strike within {PATIENCE_S:.0f} s"
        conditions = parse_conditions(what)
        held = yield from self._until(lambda: conditions(self.system.frame()))
        return "" if held else f"{late}: {conditions.missing(self.system.frame())}"

    def _has_struck(self) -> bool:
        """Tell whether the last fault has struck, or is over. The judges find one that never did."""
        return all(one.strikes for one in self.system.frame().faults if one.number == self._fault)

    def _until(
        self, condition: Callable[[], bool], seconds: float = PATIENCE_S
    ) -> Generator[None, None, bool]:
        deadline = self.now() + seconds
        while not condition():
            if self.now() > deadline:
                return False
            yield
        return True

    def _say(self, text: str) -> None:
        if text := printable(text, keep="\n\t"):
            self.evidence.story.append((round(self.now(), 3), text))
            self.tell(f"{self.now():6.1f} s  {text}")
