"""What a run is made of, under the names that the report and `State.excluded` use. Pure."""

from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from cluster.testing.search.state import Point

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
ENDING: Final = ("kill", "power cut", "torn write")

# The aims of a fault: a role, or a state into which the episode first brings the cluster.
LEADER: Final = "the leader"
FOLLOWER: Final = "a follower"
ANY_NODE: Final = "any node"
ROLES: Final = (LEADER, FOLLOWER, ANY_NODE)
MAJORITY: Final = "a majority"
ALL: Final = "all nodes"
RESTARTED: Final = "a node that has just restarted"
BEHIND: Final = "a node that catches up"
SNAPSHOT: Final = "a node that needs a snapshot"
NEXT_LEADER: Final = "the only node that can lead next"
TAIL: Final = "a new leader with an uncommitted tail"
DEPOSED: Final = "the leader until it is deposed"


def aims_of(kind: str, nodes: int, excluded: Container[str], *, has_roles: bool) -> list[str]:
    """Return the aims of a kind. No `excluded` kind prepares a victim, because the episode would get the blame."""
    if kind not in FAULTS:
        return [""]
    has_roles &= nodes > 1
    if kind == "cut link":
        return [LEADER, ANY_NODE] if has_roles else [ANY_NODE]
    may_kill, may_cut = "kill" not in excluded, "partition" not in excluded and nodes > 2
    is_possible = {
        LEADER: has_roles,
        FOLLOWER: has_roles,
        ANY_NODE: not has_roles,
        MAJORITY: kind in ENDING and nodes > 2,
        ALL: kind in ENDING and nodes > 1,
        RESTARTED: may_kill,
        BEHIND: may_cut,
        SNAPSHOT: may_cut,
        NEXT_LEADER: has_roles and may_kill and may_cut and nodes == 3,
        TAIL: has_roles and may_kill and may_cut and "one-way link" not in excluded,
        DEPOSED: has_roles and nodes > 2 and kind in ("pause", "partition"),
    }
    return [aim for aim in is_possible if is_possible[aim]]


class Episode(NamedTuple):
    """One fault or action of a run."""

    kind: str
    point: Point | None = None
    aim: str = ""

    @property
    def title(self) -> str:
        """The title of its first step."""
        detail = self.point.name if self.point else self.aim
        return f"{self.kind}: {detail}" if detail else self.kind

    @property
    def ingredient(self) -> str:
        """The least that a search can leave out to avoid it. That is a crash point in all activities."""
        return f"{self.kind}: {self.point.place}" if self.point else self.title

    @property
    def action(self) -> str:
        """The kind of the operator's action that it needs; empty if there is none."""
        if self.point and self.point.action:
            return ACTION + self.point.action
        return self.kind if self.kind.startswith(ACTION) else ""
