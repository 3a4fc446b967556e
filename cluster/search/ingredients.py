"""What a run is made of, under the names that the report and `State.excluded` use. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from cluster.search.state import Point

FAULTS: Final[Mapping[str, str]] = {
    "kill": "node kill {}",
    "pause": "node pause {}",
    "partition": "net partition {}",
    "cut link": "net cut {} --peer {peer}",
    "one-way link": "net deaf {}",
    "delay": "net delay {} --by 300ms",
    "slow disk": "disk slow {} --by 300ms",
    "power cut": "disk powercut {}",
    "torn write": "disk torn {}",
}
"""The commands of the kinds that are repeated throughout a run."""
EARLY: Final[Mapping[str, str]] = {"early kill": "kill", "early power cut": "power cut"}
"""These end all nodes just after their first start, and then go on as the kind on the right."""
AT_POINTS: Final[Mapping[str, str]] = {
    "kill at a point": "kill",
    "power cut at a point": "powercut",
}
LASTING: Final = "lasting fault"
LOSES_POWER: Final = ("power cut", "torn write", "early power cut", "power cut at a point")
EXPENSIVE: Final = "expensive transactions"
ACTION: Final = "action "
WORKLOAD: Final = "workload "
SETTING: Final = "setting "
"""A name follows each of these three."""


class Episode(NamedTuple):
    """One fault or action of a run."""

    kind: str
    point: Point | None = None

    @property
    def title(self) -> str:
        """The title of its first step."""
        return f"{self.kind}: {self.point.name}" if self.point else self.kind

    @property
    def ingredient(self) -> str:
        """The least that a search can leave out to avoid it. That is a crash point in all activities."""
        return f"{self.kind}: {self.point.place}" if self.point else self.kind

    @property
    def action(self) -> str:
        """The kind of the operator's action that it needs; empty if there is none."""
        if self.point and self.point.action:
            return ACTION + self.point.action
        return self.kind if self.kind.startswith(ACTION) else ""
