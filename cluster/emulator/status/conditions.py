"""The conditions of `status --wait`: turns `leader=1,healthy=5` into a test of frames. Pure.

A *term* is one condition of that list, not a Raft term. A *part* is a set of nodes that run the same program, in a
system of real servers. `leader` counts the groups that have a leader, and `leaders` counts the nodes that lead.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, override

from cluster.common.exits import UsageError
from cluster.emulator.kind.parts import part_named
from cluster.emulator.status import kafka
from cluster.emulator.status.dlog import missing_records, repairs, stopped
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.parts import missing_leaders
from cluster.emulator.status.readiness import caught_up_in_all_groups
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.tables import obstacles

_TERM = re.compile(r"(?:([a-z][a-z0-9_]*):)?([a-z]+)(>=|=)([0-9]{1,3}|all)")
_OF_HEALTH: Final = ("healthy", "caughtup")


def _in_state(*states: ProcessState) -> Callable[[ClusterFrame], int]:
    """Return a function that counts the nodes whose process is in one of these states."""
    return lambda frame: sum(node_frame.process.state in states for node_frame in frame.nodes)


def _leaders(frame: ClusterFrame) -> int:
    """Count the groups that have a leader. A system of parts counts 1 if its serving part has all its leaders."""
    if frame.parts:
        return int(not missing_leaders(frame.serving()))
    return sum(frame.leader(group) is not None for group in range(frame.groups))


def _caught_up(frame: ClusterFrame) -> int:
    """Count the healthy nodes that have all committed data: for a real Kafka, in every replica."""
    if kafka.is_real(frame):
        rows = kafka.partitions(frame)
        lagging = {node for row in rows for node in row.replicas if node not in row.in_sync}
        return len(set(frame.healthy()) - lagging)
    return len(caught_up_in_all_groups(frame))


QUANTITIES: Final[Mapping[str, tuple[str, Callable[[ClusterFrame], int]]]] = {
    "leader": ("groups that have a leader (one group: 0 or 1)", _leaders),
    "healthy": (
        "nodes that follow the leader, can store entries and are not far behind",
        lambda frame: len(frame.healthy()),
    ),
    "caughtup": (
        "healthy nodes that have applied all that is committed",
        _caught_up,
    ),
    "up": ("nodes that run", _in_state(ProcessState.RUNNING)),
    "frozen": ("nodes that are paused", _in_state(ProcessState.FROZEN)),
    "down": (
        "nodes that are killed, stopped or crashed",
        _in_state(ProcessState.KILLED, ProcessState.STOPPED, ProcessState.CRASHED),
    ),
    "leaders": ("nodes that lead a shard or a part", lambda frame: len(frame.leaders())),
}


@dataclass(frozen=True, slots=True)
class _Condition:
    """One term, such as `healthy>=3`: a name from `QUANTITIES`, "=" or ">=", and a number."""

    name: str
    relation: str
    wanted: int | None
    """None: all of them (groups for `leader`, else nodes)."""
    part: str = ""
    """The part of a recipe to which it is limited."""

    @override
    def __str__(self) -> str:
        name = f"{self.part}:{self.name}" if self.part else self.name
        return f"{name}{self.relation}{'all' if self.wanted is None else self.wanted}"

    def count(self, frame: ClusterFrame) -> tuple[int, int]:
        """Return the quantity's value in a frame, and the value that is required, with `all` turned into a number."""
        if self.part:
            frame = frame.of_part(part_named(frame.parts, self.part))
        total = frame.groups if self.name == "leader" else len(frame.nodes)
        if self.name == "leaders":
            # A part without a fixed number of leaders needs one, and so does a cluster without parts.
            total = sum(part.leaders or 1 for part in frame.parts if part.has_roles) or 1
        wanted = total if self.wanted is None else self.wanted
        _help, count_in = QUANTITIES[self.name]
        return count_in(frame), wanted

    def holds(self, frame: ClusterFrame) -> bool:
        """Tell whether a frame meets the condition. `=all` means at least all."""
        have, wanted = self.count(frame)
        if self.relation == ">=" or self.wanted is None:
            return have >= wanted
        return have == wanted

    def needs_logs(self, frame: ClusterFrame) -> bool:
        """Tell whether this asks for the health of the whole cluster, which includes its distributed logs."""
        is_all = not self.part and self.wanted in (None, len(frame.nodes))
        return self.name in _OF_HEALTH and is_all


@dataclass(frozen=True, slots=True)
class Conditions(Expectation):
    """A frame must meet all of them."""

    terms: tuple[_Condition, ...]

    @override
    def __str__(self) -> str:
        return ",".join(map(str, self.terms))

    def __call__(self, frame: ClusterFrame) -> bool:
        """Tell whether a frame meets every condition."""
        return all(term.holds(frame) for term in self.terms) and not self._log_problems(frame)

    def _log_problems(self, frame: ClusterFrame) -> list[str]:
        """List what is wrong with the distributed logs and brokers; empty unless a term needs all nodes healthy."""
        terms = [term for term in self.terms if term.needs_logs(frame)]
        if not terms:
            return []
        problems = stopped(frame) + missing_records(frame)
        for broker in frame.late_brokers():
            problems.append(f"the broker {frame.names(broker)} waits for its session")
        if any(term.name == "caughtup" for term in terms):
            problems += repairs(frame)
        if kafka.is_real(frame) and not kafka.is_replicated(frame):
            problems.append(kafka.summary(frame))
        return problems

    def missing(self, frame: ClusterFrame) -> str:
        """Say in one line which conditions a frame does not meet, and what may prevent them."""
        reasons = []
        for term in self.terms:
            have, wanted = term.count(frame)
            if not term.holds(frame):
                name = f"{term.part}:{term.name}" if term.part else term.name
                reasons.append(f"{name} is {have}, wanted {term.relation}{wanted}")
                # `leader=1` with several groups is a likely mistake, so add a hint.
                if (name, term.relation) == ("leader", "=") and 0 < wanted < frame.groups:
                    reasons[-1] += (
                        f" (it counts the leaders of all {frame.groups} groups; use leader=all)"
                    )
        if any(term.name in _OF_HEALTH and not term.holds(frame) for term in self.terms):
            reasons += obstacles(frame)
        if any(term.name == "caughtup" for term in self.terms):
            silent = (
                node_frame.node for node_frame in frame.nodes if not node_frame.knows("commit")
            )
            reasons += [f"{frame.names(node)} reports no commit index" for node in silent]
        if log_problems := self._log_problems(frame):
            more = f" (and {len(log_problems) - 1} more)" if len(log_problems) > 1 else ""
            reasons.append(log_problems[0] + more)
        return "; ".join(reasons)


def parse_conditions(text: str) -> Conditions:
    """Parse `NAME=N` or `NAME>=N`, separated by commas. N may be `all`, and NAME may be `PART:NAME`. Otherwise a usage error."""
    terms = []
    for term in text.split(","):
        match = _TERM.fullmatch(term.strip())
        if not match or match[2] not in QUANTITIES:  # match[2] is NAME
            names = ", ".join(QUANTITIES)
            raise UsageError(
                f"--wait {term!r}: write NAME=N or NAME>=N, where NAME is one of {names}"
                " and N a number or 'all'",
            )
        part_name, name, relation, count = match.groups()
        wanted = None if count == "all" else int(count)
        terms.append(_Condition(name, relation, wanted, part_name or ""))
    return Conditions(tuple(terms))
