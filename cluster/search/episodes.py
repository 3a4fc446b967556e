"""The steps of one fault. An episode prepares its victim, injects the fault, and waits for acknowledged writes. Pure."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from cluster.chaos.play.player import STEP_TIMEOUT_S
from cluster.chaos.scenario.script import Step
from cluster.search.ingredients import ACTION, AT_POINTS, EARLY, FAULTS, LASTING, Episode
from cluster.search.points import ELECTING, LEADING, RECOVERING
from cluster.search.state import Point
from cluster.system.names import NUMBERED
from wal.faults.draws import Stream

_ENDING: Final = ("kill", "power cut", "torn write")
_ABSENCE_S: Final = 3.0
"""A node misses the writes of this long."""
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
        """No `excluded` kind prepares a victim, because the episode would get the blame for it."""
        self.steps: list[Step] = []
        self.episodes: list[Episode] = []
        self._may_kill, self._may_cut = "kill" not in excluded, "partition" not in excluded
        self.at_s = 0.0
        self._draws, self._has_roles, self._start_s = draws, has_roles, start_s
        self._nodes = nodes
        self._patience_s = max(STEP_TIMEOUT_S, round(5 * start_s))
        """A longer stall ends the steps. The final checks then wait as long as in any test."""
        self._total_eighths = draws.pick((1, 3, 5))
        """How many of eight crashes end a majority or all nodes."""
        self.ready = "healthy=all"
        """What the nodes must reach after each fault."""
        self.checks = ["writes"]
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

    def fault(self, kind: str) -> None:
        """Inject a fault of `FAULTS`."""
        self._begin(Episode(kind))
        draws, when = self._draws, ""
        seconds = draws.pick((0.1, 0.1, 0.5, 2) if kind in _ENDING else (1, 2, 4))
        history = draws.below(8) if kind != "cut link" and self._nodes > 2 else None
        victim, has_heir = self._one(), self._has_roles and self._nodes == 3
        if history == 0 and self._may_cut:
            self._inject(f"net partition {victim}", _ABSENCE_S, name="behind")
            victim, self.at_s = "behind", self.at_s + draws.between(0, 10) / 10
        elif history == 1 and self._may_kill:
            self._add(do=f"node kill {victim} --for 500ms", name="restarted")
            delay_ms = draws.between(0, round(1500 * self._start_s))
            victim, when = "it", f"{delay_ms}ms after restarted starts"
            self.at_s += 0.1
        elif history == 2 and has_heir and self._may_cut and self._may_kill:
            # Only the other follower has the newest writes, so only it can lead next.
            self._add(do=f"net partition follower --for {_ABSENCE_S}s", name="behind")
            self.at_s += _ABSENCE_S - 0.2
            self._add(do=f"node kill leader --for {seconds + 1}s", name="old")
            victim = "up,-behind,-old"
        elif history and history < 3 + self._total_eighths and kind in _ENDING:
            victim = draws.pick(("majority", "all"))
        if kind == "cut link":
            victim, peer = map(NUMBERED, draws.shuffled(range(1, self._nodes + 1))[:2])
            self._inject(FAULTS[kind].format(victim, peer=peer), seconds)
        else:
            self._inject(FAULTS[kind].format(victim), seconds, when=when)
        self._recover()

    def action(self, name: str) -> None:
        """Let an operator do routine work on one node."""
        self._begin(Episode(ACTION + name))
        self._add(do=f"node fault {self._one()} {name}")
        self._recover()

    def crash(self, kind: str, point: Point) -> None:
        """Bring a node into the activity of a point, and end it there."""
        self._begin(Episode(kind, point))
        role = "leader" if point.activity == LEADING or self._nodes == 1 else "follower"
        victim = (role if self._has_roles else "random") + self._spared
        where = f"{point.point} {AT_POINTS[kind]} --files {point.files} --times 1"
        seconds = _POINT_S
        if point.activity == RECOVERING:
            if self._nodes > 2 and self._draws.below(2) and self._may_cut:
                self._inject(f"net partition {victim}", _ABSENCE_S, name="behind")
                victim, self.at_s = "behind", self.at_s - 0.2
            where, seconds = (
                f"{where} --restart",
                round(min(_RESTART_S_MAX, 1.5 * self._start_s + 1), 1),
            )
        self._add(do=f"disk at {victim} {where} --for {seconds:g}s", name="victim")
        if point.action:
            self._add(do=f"node fault victim {point.action}")
        if point.activity == ELECTING:
            self._inject("node kill leader", 2)
            self.at_s += 1
        self.steps.append(Step(at=round(self.at_s, 2), expect="strike"))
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
        self.steps.append(Step(at=at_s, do=do, name=name, when=when, optional=True, seed=seed))

    def _inject(self, command: str, seconds: float, *, name: str = "", when: str = "") -> None:
        self._add(do=f"{command} --for {seconds:g}s", name=name, when=when)
        self.at_s += seconds

    def _recover(self) -> None:
        self.at_s += 0.3
        for expect in ("writes",) if self._spared else (self.ready, *self.checks):
            self.steps.append(
                Step(at=round(self.at_s, 2), expect=expect, within_s=self._patience_s)
            )
