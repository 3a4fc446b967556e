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

    @property
    def is_termless(self) -> bool:
        """Whether this leader is a real server that reports no term."""
        return self.since_ns > 0 and not self.term

    def continues(self, known: _Lead) -> bool:
        """Tell whether this is the same leadership as `known`."""
        return self.node == known.node and (self.is_termless or self.term == known.term)

    def supersedes(self, known: _Lead) -> bool:
        """Tell whether this leadership began after `known`."""
        return self.term > known.term or (self.is_termless and self.since_ns > known.since_ns)


class LeaderlessTime:
    """The leaders of the first `GROUPS_WATCHED` groups."""

    def __init__(self, names: NodeNames = NUMBERED) -> None:
        self._names = names
        self._leads: dict[int, _Lead] = {}
        self._given_up: defaultdict[int, set[int]] = defaultdict(set)
        """By group: the nodes that have stepped down as leader, because no quorum confirmed their entries."""

    def lost(self, node: int, at_s: float) -> int:
        """Record that a node ended or froze. Return how many groups lost their leader by that."""
        led = [lead for lead in self._leads.values() if lead.node == node and lead.lost_s is None]
        for lead in led:
            lead.lost_s = at_s
        return len(led)

    def seen(self, snapshot: NodeSnapshot, at_s: float) -> list[Takeover]:
        """Read the status of a running node. Return a takeover for each group that the node newly leads."""
        takeovers = []
        for group in snapshot.groups[:GROUPS_WATCHED]:
            if has_given_up(snapshot.node, group):
                self._given_up[group.group].add(snapshot.node)
            else:
                self._given_up[group.group].discard(snapshot.node)
            if group.role != "leader":
                continue
            since_ns = snapshot.server.leads_since_ns if snapshot.server else 0
            claim = _Lead(group.term, snapshot.node, since_ns=since_ns)
            known = self._leads.get(group.group)
            if known is not None and claim.continues(known):
                known.lost_s = None  # it was frozen, and is still the leader
            elif known is None or claim.supersedes(known):
                self._leads[group.group] = claim
                takeovers.append(self._takeover(snapshot, group, known, at_s))
        return takeovers

    def _takeover(
        self, snapshot: NodeSnapshot, group: GroupSnapshot, before: _Lead | None, at_s: float
    ) -> Takeover:
        """Describe how the node of this status, seen at `at_s`, has taken over a group from the leader `before`."""
        # How long the node has led. `led_at_ns` is its uptime at the election, or negative if it does not report that.
        led_ns = snapshot.uptime_ns - group.led_at_ns if group.led_at_ns >= 0 else None
        reason = why_elected(group, given_up=self._given_up[group.group])
        gap = _describe_gap(before, group, at_s, led_ns, self._names, reason=reason)
        effect = " · ".join(text for text in (gap, who_elected(group.elected_by)) if text)
        elected_s = at_s - (led_ns or 0) / 1e9
        return Takeover(group.group, group.term, snapshot.node, effect, elected_s)


class PartLeaderlessTime:
    """One `LeaderlessTime` for each part of a system.

    A *part* is one kind of server, such as etcd or an application on top of it. A sharded part has several leaders,
    and no status says which one a new leader replaces. So each of its nodes has a tracker of its own.
    """

    def __init__(self, names: NodeNames, parts: Sequence[Part]) -> None:
        self._sharded = {node for part in parts if part.is_sharded for node in part.nodes}
        self._tracker_keys = {node: part.nodes[0] for part in parts for node in part.nodes}
        """By node: the key of its tracker. In a system without parts, all nodes share the key 0."""
        self._tracker_keys |= {node: node for node in self._sharded}
        self._trackers: defaultdict[int, LeaderlessTime] = defaultdict(
            lambda: LeaderlessTime(names)
        )

    def lost(self, node: int, at_s: float) -> int:
        """Record that a node ended or froze. Return how many groups lost their leader by that."""
        return self._tracker_of(node).lost(node, at_s)

    def seen(self, snapshot: NodeSnapshot, at_s: float) -> list[Takeover]:
        """Read the status of a running node. Return a takeover for each group that the node newly leads."""
        is_follower = any(group.role != "leader" for group in snapshot.groups)
        if is_follower and snapshot.node in self._sharded:
            self._trackers.pop(snapshot.node, None)  # its next leadership counts as new
        return self._tracker_of(snapshot.node).seen(snapshot, at_s)

    def _tracker_of(self, node: int) -> LeaderlessTime:
        return self._trackers[self._tracker_keys.get(node, 0)]


def _describe_gap(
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
        # For a transfer, use the new leader's own times: the old process may end long before or after it.
        return f"{reason}, in {(group.led_at_ns - group.lost_at_ns) / 1e6:.0f} ms"
    elected_s = at_s - (led_ns or 0) / 1e9
    # The supervisor and the new leader may both have noticed the loss. The earlier time counts.
    noticed_s = []
    if before.lost_s is not None:
        noticed_s.append(before.lost_s)
    saw_disconnect = group.lost_reason == "connection" and group.lost_leader == before.node
    if saw_disconnect and led_ns is not None:
        noticed_s.append(elected_s - (group.led_at_ns - group.lost_at_ns) / 1e9)
    if not noticed_s:
        return reason or f"after {names(before.node)}{in_term(before.term)}"
    lost_s = min(noticed_s)
    text = f"{max(0.0, elected_s - lost_s) * 1000:.0f} ms leaderless"
    # Without the time of the election, only the time of this status is known.
    if led_ns is None:
        text = f"at most {text}"
    if reason:
        text += f" · {reason}"
    if _commits(group):
        text += f" · commits again within {max(0.0, at_s - lost_s) * 1000:.0f} ms"
    return text


def _commits(group: GroupSnapshot) -> bool:
    """Tell whether a leader has committed an entry of its own term."""
    if len(group.log) < 2:
        return False
    first_index, last_term = group.log[-2:]  # the log is listed as pairs of first index and term
    return last_term == group.term and group.commit >= first_index
