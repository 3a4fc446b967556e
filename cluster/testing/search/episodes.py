"""The steps of one fault. An episode prepares its victim, injects the fault, and waits for acknowledged writes. Pure."""

import shlex
from collections.abc import Container
from typing import Final

from msgspec.structs import replace

from cluster.common.names import NUMBERED
from cluster.emulator.status.expectation import Expectation
from cluster.kinds.server.recipe import LogCut
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.chaos.scenario.expectations import Expect, parse_expectation
from cluster.testing.chaos.scenario.moments import parse_moment
from cluster.testing.chaos.scenario.script import Step
from cluster.testing.search.ingredients import (
    ACTION,
    ALL,
    ANY_NODE,
    AT_POINTS,
    BEHIND,
    DEPOSED,
    EARLY,
    ENDING,
    FAULTS,
    FOLLOWER,
    LASTING,
    LEADER,
    MAJORITY,
    NEXT_LEADER,
    RESTARTED,
    ROLES,
    SNAPSHOT,
    TAIL,
    Episode,
    aims_of,
)
from cluster.testing.search.points import ELECTING, RECOVERING
from cluster.testing.search.state import Point
from wal.faults.draws import Stream

AWAY: Final = "behind"
"""The name of a step that makes a node miss writes."""
_SELECTORS: Final = {
    LEADER: "leader", FOLLOWER: "follower", ANY_NODE: "random", MAJORITY: "majority", ALL: "all",
}  # fmt: skip
_ABSENCE_S: Final = 2.0
"""A node misses the writes of this long."""
_GIVE_UP_S: Final = 6.0
"""TCP delivers what a shorter cut has held back. A leader must first give up on its connection."""
_AWAY_S_MAX: Final = 12
"""A fault that waits for an election or a cut of the log ends after this long in any case."""
_RESTARTED_S: Final = 3.0
_MOMENT_S: Final = 2.0
"""A guess at the wait for a moment."""
_POINT_S: Final = 6.0
"""How long a crash waits for its point."""
_RESTART_S_MAX: Final = STEP_TIMEOUT_S - 4


class Timeline:
    """Appends episodes. Each begins with a step that has its title."""

    def __init__(
        self,
        draws: Stream,
        nodes: int,
        excluded: Container[str],
        *,
        has_roles: bool,
        start_s: float,
    ) -> None:
        self.steps: list[Step] = []
        self.episodes: list[Episode] = []
        self._may_kill, self._may_cut = "kill" not in excluded, "partition" not in excluded
        self.at_s = self._waits_s = 0.0
        self._excluded = excluded
        self.log_cut: LogCut | None = None
        """None if the settings of the run do not allow for one, or if it has had one."""
        self._draws, self._has_roles, self._start_s = draws, has_roles, start_s
        self._nodes = nodes
        self._patience_s = max(STEP_TIMEOUT_S, round(5 * start_s))
        """A longer stall ends the steps. The final checks then wait as long as in any test."""
        self.ready: Expectation = parse_expectation("healthy=all")
        """What the nodes must reach after each fault."""
        self.checks: list[Expectation] = [Expect.WRITES]
        """What follows that. The earlier a run fails, the fewer episodes are suspects."""
        self._spared = ""
        """The end of a selector that leaves out the node with a lasting fault."""

    def early(self, kind: str) -> None:
        """End all nodes before they have stored much."""
        self._begin(Episode(kind), calm_s=0)
        self._inject(FAULTS[EARLY[kind]].format("all"), 0.3)
        self._recover()

    def lasting(self) -> None:
        """Break one node until the end."""
        self._begin(Episode(LASTING))
        allowed = {"kill": self._may_kill, "partition": self._may_cut, "one-way link": True}
        command = FAULTS[self._draws.pick([kind for kind in allowed if allowed[kind]])]
        self._add(do=command.format(self._one()), name="broken")
        self._spared = ",-broken"
        self._recover()

    @property
    def planned_s(self) -> float:
        """About how long the steps so far take."""
        return self.at_s + self._waits_s

    def can_aim(self, kind: str, aim: str) -> bool:
        """Tell whether this run can have an aim. Beside a lasting fault, no other node can be spared for long."""
        is_ready = aim != SNAPSHOT or self.log_cut is not None
        is_safe = not self._spared or aim in (*ROLES, MAJORITY, ALL, RESTARTED)
        aims = aims_of(kind, self._nodes, self._excluded, has_roles=self._has_roles)
        return is_ready and is_safe and aim in aims

    def fault(self, kind: str, aim: str) -> None:
        """Inject a fault of `FAULTS`."""
        self._begin(Episode(kind, aim=aim))
        draws, command = self._draws, FAULTS[kind]
        seconds = draws.pick((0.1, 0.1, 0.5, 2) if kind in ENDING else (1, 2, 4))
        if aim == DEPOSED:
            self._add(do=f"{command.format('leader')} --for {_AWAY_S_MAX}s", name="old")
            moment = f"{draws.between(300, 1_500)}ms after any becomes leader"
            self._end_at(moment, "node resume old" if kind == "pause" else "net heal old")
        elif kind == "cut link":
            one, other = map(NUMBERED, draws.shuffled(range(1, self._nodes + 1))[:2])
            victim, peer = ("leader", "follower") if aim == LEADER else (one, other)
            self._inject(command.format(victim, peer=peer), seconds)
        else:
            victim, when = self._prepare(aim, seconds)
            self._inject(command.format(victim), seconds, when=when)
            if aim == RESTARTED:  # on a busy machine, the start may have come before this step
                self.steps[-1] = replace(self.steps[-1], within_s=_RESTARTED_S)
        self._recover()

    def _prepare(self, aim: str, seconds: float) -> tuple[str, str]:
        """Add the steps that lead to a state. Return the victim, and the moment of its fault."""
        draws = self._draws
        if aim == RESTARTED:
            self._add(do=f"node kill {self._one()} --for 500ms", name="restarted")
            self.at_s += 0.1
            return "it", f"{draws.between(0, round(1500 * self._start_s))}ms after restarted starts"
        if aim == BEHIND:
            self._inject(f"net partition {self._one()}", _ABSENCE_S, name=AWAY)
        elif aim == SNAPSHOT and self._may_kill and draws.below(3):
            self._keep_away(f"node kill {self._one()}", 0.5, f"node start {AWAY}")
        elif aim == SNAPSHOT:
            self._keep_away(f"net partition {self._one()}", _GIVE_UP_S, f"net heal {AWAY}")
        elif aim == NEXT_LEADER:  # only the other follower has the newest writes
            self._add(do=f"net partition follower --for {_ABSENCE_S}s", name=AWAY)
            self.at_s += _ABSENCE_S - 0.2
            self._add(do=f"node kill leader --for {seconds + 1}s", name="old")
            return f"up,-{AWAY},-old", ""
        elif aim == TAIL:  # the followers store what the leader can no longer commit
            self._inject("net deaf leader", 0.6, name="old")
            self.at_s -= 0.1
            self._add(do=f"node kill old --for {seconds + 1}s")
            return "it", "any becomes leader"
        else:
            return _SELECTORS[aim] + self._spared * (aim in ROLES), ""
        self.at_s += draws.between(0, 15) / 10  # in the middle of its catch-up, or just after it
        return AWAY, ""

    def _keep_away(self, fault: str, seconds: float, back: str) -> None:
        """Keep a node away for some seconds, and then until another one has cut its log."""
        # A leader keeps its log for a while after it has sent a snapshot, so once in a run is enough.
        cut, self.log_cut = self.log_cut or LogCut(), None
        self._add(do=f"{fault} --for {_AWAY_S_MAX}s", name=AWAY)
        self.at_s += seconds
        self._expect(Expect.WRITES)
        if cut.action:
            self._add(do=f"node fault random,-{AWAY} {cut.action}")
        sign = f"logs {cut.sign}" if cut.sign else "shrinks a file"
        self._end_at(f"up,-{AWAY} {sign}", back)
        self._expect(Expect.WRITES)  # the times of later steps count from here

    def _end_at(self, moment: str, command: str) -> None:
        """A step waits for as long as a fault stands, so the moment has until that ends by itself."""
        self._add(do=command, when=moment)
        self.steps[-1] = replace(self.steps[-1], within_s=0.5)

    def action(self, name: str) -> None:
        """Let an operator do routine work on one node."""
        self._begin(Episode(ACTION + name))
        self._add(do=f"node fault {self._one()} {name}")
        self._recover()

    def crash(self, kind: str, point: Point, aim: str) -> None:
        """Bring a node into the activity of a point, and end it there."""
        self._begin(Episode(kind, point))
        role = "leader" if aim == LEADER or self._nodes == 1 else "follower"
        victim = (role if self._has_roles else "random") + self._spared
        where = f"{point.point} {AT_POINTS[kind]} --files {shlex.quote(point.files)} --times 1"
        if aim == BEHIND and self._may_cut and self._nodes > 2:
            armed = f"disk at {AWAY} {where} --restart --for {_POINT_S + self._start_s:g}s"
            if self._has_roles and not point.tries.get(AT_POINTS[kind], 0) % 2:
                victim = "leader" + self._spared  # then it must also learn of a new term
            self._keep_away(f"net partition {victim}", 0.5, armed)
            self._add(do=f"net heal {AWAY}", name="victim")
        elif point.activity == RECOVERING:
            seconds = round(min(_RESTART_S_MAX, 1.5 * self._start_s + 1), 1)
            self._add(do=f"disk at {victim} {where} --restart --for {seconds:g}s", name="victim")
        else:
            self._add(do=f"disk at {victim} {where} --for {_POINT_S:g}s", name="victim")
        if point.action:
            self._add(do=f"node fault victim {point.action}")
        if point.activity == ELECTING:
            self._inject("node kill leader", 2)
            self.at_s += 1
        self.steps.append(Step(at=round(self.at_s, 2), expect=Expect.STRIKE))
        self._add(do="disk heal victim")  # this starts it again
        self._recover()

    def _one(self) -> str:
        has_roles = self._has_roles and self._nodes > 1
        return self._draws.pick(("leader", "follower") if has_roles else ("random",)) + self._spared

    def _begin(self, episode: Episode, calm_s: float = 0.5) -> None:
        self.episodes.append(episode)
        self.at_s += calm_s
        self.steps.append(Step(at=round(self.at_s, 2), title=episode.title))

    def _add(self, *, do: str, name: str = "", when: str = "") -> None:
        """The step has its own seed, so it keeps its victim when the shrinker removes others."""
        at_s, seed = round(self.at_s, 2), self._draws.below(1 << 20)
        self._waits_s += _MOMENT_S if when else 0
        moment = parse_moment(when) if when else None
        self.steps.append(
            Step(at=at_s, do=parse_fault(do), name=name, when=moment, optional=True, seed=seed)
        )

    def _inject(self, command: str, seconds: float, *, name: str = "", when: str = "") -> None:
        self._add(do=f"{command} --for {seconds:g}s", name=name, when=when)
        self.at_s += seconds

    def _recover(self) -> None:
        self.at_s += 0.3
        self._waits_s += self._start_s
        for expect in (Expect.WRITES,) if self._spared else (self.ready, *self.checks):
            self._expect(expect)

    def _expect(self, what: Expectation) -> None:
        step = Step(at=round(self.at_s, 2), expect=what, within_s=self._patience_s)
        # An early comparison only narrows the suspects. The final checks compare again.
        self.steps.append(replace(step, optional=what is Expect.EQUAL_REPLICAS))
