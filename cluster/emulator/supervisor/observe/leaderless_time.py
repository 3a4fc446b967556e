"""Measures how long each group had no leader. No I/O; times are in seconds.

The time without a leader begins when the supervisor sees that the leader's process ended or froze.
SIGCHLD tells that to the millisecond. It ends when the next leader was elected, and that leader reports
the time itself (`led_at_ns`). So the duration is exact, although the supervisor reads the status of a
node only one to ten times a second.

On a busy machine, the followers may notice the broken connection before the supervisor runs. Then
their time counts.

A leader that hands over (`node.raft.transfer`) leads until the other node enters a new term. The new
leader reports when it did that.

If a leader lost its role in another way while its process was alive (a network fault), the beginning is
unknown. Then there is no duration.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.kind.parts import Part
from cluster.emulator.status.ballots import GROUPS_WATCHED
from cluster.emulator.status.elections import TRANSFERS, has_given_up, who_elected, why_elected
from cluster.emulator.status.symbols import in_term
from node.status.metrics import GroupSnapshot, NodeSnapshot


@dataclass(frozen=True, slots=True)
class Takeover:
    """A new leader of a group, and what is known about the time without a leader before it."""

    group: int
    term: int
    node: int
    effect: str
    took_s: float
    """When it became the leader, or when the supervisor first saw that, if the node does not report it."""


@dataclass(slots=True)
class _Lead:
    """The newest known leader of a group. `lost_s` is the time when its process ended or froze."""

    term: int
    node: int
    lost_s: float | None = None
    since_ns: int = 0
    """Orders the leaders of a real server that reports no term."""


class LeaderlessTime:
    """The leaders of the first `GROUPS_WATCHED` groups."""

    def __init__(self, names: NodeNames = NUMBERED) -> None:
        self._names = names
        self._leads: dict[int, _Lead] = {}
        self._given_up: defaultdict[int, set[int]] = defaultdict(set)

    def lost(self, node: int, at_s: float) -> int:
        """Record that a node ended or froze. Return how many groups lost their leader by that."""
        led = [lead for lead in self._leads.values() if lead.node == node and lead.lost_s is None]
        for lead in led:
            lead.lost_s = at_s
        return len(led)

    def seen(self, snapshot: NodeSnapshot, at_s: float) -> list[Takeover]:
        """Read the status of a running node. Return the groups that have a new leader since."""
        found = []
        for group in snapshot.groups[:GROUPS_WATCHED]:
            given_up = self._given_up[group.group]
            if has_given_up(snapshot.node, group):
                given_up.add(snapshot.node)
            else:
                given_up.discard(snapshot.node)
            if group.role != "leader":
                continue
            known = self._leads.get(group.group)
            since_ns = snapshot.server.leads_since_ns if snapshot.server else 0
            is_termless = since_ns > 0 and not group.term
            if known and known.node == snapshot.node and (is_termless or known.term == group.term):
                known.lost_s = None  # it was frozen, and is still the leader
            elif (
                known is None
                or group.term > known.term
                or (is_termless and since_ns > known.since_ns)
            ):
                self._leads[group.group] = _Lead(group.term, snapshot.node, since_ns=since_ns)
                led_ns = snapshot.uptime_ns - group.led_at_ns if group.led_at_ns >= 0 else None
                reason = why_elected(group, given_up=given_up)
                effect = _effect(known, group, at_s, led_ns, self._names, reason=reason)
                took_s = at_s - (led_ns or 0) / 1e9
                effect = " · ".join(filter(None, (effect, who_elected(group.elected_by))))
                found.append(Takeover(group.group, group.term, snapshot.node, effect, took_s))
        return found


class PartLeaderlessTime:
    """`LeaderlessTime` for each part of a system. In a sharded part, nobody tells whom a new leader replaces."""

    def __init__(self, names: NodeNames, parts: Sequence[Part]) -> None:
        self._sharded = {node for part in parts if part.is_sharded for node in part.nodes}
        self._first = {x: part.nodes[0] for part in parts for x in part.nodes}
        self._first |= {node: node for node in self._sharded}
        self._by_first: defaultdict[int, LeaderlessTime] = defaultdict(
            lambda: LeaderlessTime(names)
        )

    def lost(self, node: int, at_s: float) -> int:
        """See `LeaderlessTime`."""
        return self._by_first[self._first.get(node, 0)].lost(node, at_s)

    def seen(self, snapshot: NodeSnapshot, at_s: float) -> list[Takeover]:
        """See `LeaderlessTime`."""
        if snapshot.node in self._sharded and any(x.role != "leader" for x in snapshot.groups):
            self._by_first.pop(snapshot.node, None)
        return self._by_first[self._first.get(snapshot.node, 0)].seen(snapshot, at_s)


def _effect(
    before: _Lead | None,
    group: GroupSnapshot,
    at_s: float,
    led_ns: int | None,
    names: NodeNames,
    *,
    reason: str,
) -> str:
    """Describe the time without a leader, and why there was none, for the event.

    The supervisor saw the new leader at `at_s`, which is `led_ns` after its election.
    """
    if before is None:
        return ""
    if group.lost_reason in TRANSFERS and group.led_at_ns >= 0:
        # The old process may end long before or after this moment.
        return f"{reason}, in {(group.led_at_ns - group.lost_at_ns) / 1e6:.0f} ms"
    took_s = at_s - (led_ns or 0) / 1e9
    noticed_s = [] if before.lost_s is None else [before.lost_s]
    if (group.lost_reason, group.lost_leader) == ("connection", before.node) and led_ns is not None:
        noticed_s.append(took_s - (group.led_at_ns - group.lost_at_ns) / 1e9)
    if not noticed_s:
        return reason or f"after {names(before.node)}{in_term(before.term)}"
    lost_s = min(noticed_s)
    gap_ms = max(0.0, took_s - lost_s) * 1000
    words = f"{'at most ' if led_ns is None else ''}{gap_ms:.0f} ms leaderless"
    if reason:
        words += f" · {reason}"
    if _commits(group):
        words += f" · commits again within {max(0.0, at_s - lost_s) * 1000:.0f} ms"
    return words


def _commits(group: GroupSnapshot) -> bool:
    """Tell whether a leader has committed an entry of its own term."""
    return len(group.log) >= 2 and group.log[-1] == group.term and group.commit >= group.log[-2]
