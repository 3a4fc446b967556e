"""Finds the followers that are stuck: the leader waits for them, and they make no progress. Pure.

One frame cannot tell, because a follower under load always lacks some entries. So `ProgressWatch` compares
frames. A wait continues across elections: if no Append arrives anywhere, no leader lasts for a second.
A stuck node stays so until it confirms an entry, or until another node confirms one to it as the leader.
The time in which an Append crosses a narrow link does not count. It does not end the wait either, because a follower
may drop every Append that arrives. Distance, delays and an emulated sync extend the limit.
"""

from collections import defaultdict
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from node.raft.quorum import quorum_size
from node.status.metrics import GroupSnapshot

STUCK_MS: Final = 1_000
"""A follower is stuck after this time without progress, and after two election timeouts of its leader.
These are longer on a busy machine."""
_ELECTION_TRIPS: Final = 4
"""A pre-vote, a vote, a rejected Append and an accepted one."""


class _Member(NamedTuple):
    part: NodeFrame
    state: GroupSnapshot

    @property
    def leads(self) -> bool:
        return self.state.role == "leader"

    @property
    def age_ms(self) -> int:
        return self.part.snapshot_age_ms or 0


class _Wait(NamedTuple):
    """When a node last made progress, and its state at that time. `match` is the latest one."""

    since_ms: int
    starts: int
    term: int
    match: int
    last: int
    is_stuck: bool = False


class ProgressWatch:
    """Remembers since when each follower has made no progress."""

    def __init__(self) -> None:
        self._waits: dict[tuple[int, int], _Wait] = {}
        """By group and node. A node that does not answer begins again when it returns, unless it was stuck."""
        self._marked_ms = 0

    def marked(self, frame: ClusterFrame, now_ms: int) -> ClusterFrame:
        """Return the frame with `NodeFrame.stuck`. `now_ms` is the frame's time on a monotonic clock."""
        look = _Look(
            frame,
            now_ms,
            now_ms - self._marked_ms,
            self._waits,
            frame.held(),
            crossing_appends(frame),
        )
        silent = {part.node for part in frame.nodes if not part.fresh}
        waits = {key: x for key, x in self._waits.items() if x.is_stuck and key[1] in silent}
        stuck: defaultdict[int, list[int]] = defaultdict(list)
        for group, members in _members(frame).items():
            claims = [member for member in members if member.leads]
            if not claims and len(members) < quorum_size(
                len(members[0].state.voters or frame.nodes)
            ):
                waits |= {
                    key: x for key, x in self._waits.items() if x.is_stuck and key[0] == group
                }
                continue
            lead = max(claims or members, key=lambda x: (x.state.term, x.state.last))
            for member in members:
                if wait := look.wait_of(member, lead):
                    waits[group, member.part.node] = wait
                    if wait.is_stuck and claims:
                        stuck[member.part.node].append(group)
        self._waits = waits
        self._marked_ms = now_ms
        if not stuck:
            return frame
        nodes = tuple(replace(part, stuck=tuple(stuck[part.node])) for part in frame.nodes)
        return replace(frame, nodes=nodes)


def _members(frame: ClusterFrame) -> dict[int, list[_Member]]:
    """Return the nodes that answer, for group 0 and for each group that is awake on some node."""
    groups = defaultdict(list)
    for part in frame.nodes:
        if part.fresh and part.snapshot:
            for state in part.snapshot.groups:
                groups[state.group].append((part, state))
    return {
        group: [_Member(*member) for member in members]
        for group, members in groups.items()
        if not (group and all(state.quiescent for _, state in members))
    }


class _Look(NamedTuple):
    """One frame, with the waits of the frame `step_ms` before it."""

    frame: ClusterFrame
    now_ms: int
    step_ms: int
    before: dict[tuple[int, int], _Wait]
    held: set[int]
    crossing: set[tuple[int, int, int]]

    def wait_of(self, member: _Member, leader: _Member) -> _Wait | None:
        """Return the wait for a node; None if there is none. In an election, `leader` has the newest log."""
        (part, state) = member
        (lead, leading) = leader
        is_cut = any(x.cuts_appends(lead.node, part.node) for x in self.frame.faults)
        match = _awaited_match(part, lead, leading, is_cut=is_cut)
        if match is None or not self.held.isdisjoint((part.node, lead.node)):
            return None
        if (wait := self._continued(member, leader, match)) is None or not leader.leads:
            return wait
        follows = part is not lead and (state.leader, state.term) == (lead.node, leading.term)
        # `ClusterFrame.healthy` itself leaves out a node that does not follow the leader of group 0.
        if (follows or (state.group and part is not lead)) and not wait.is_stuck:
            own = part.snapshot.lag if part.snapshot else None
            is_heard = not lead.misses(part.node) or (
                own and own.cause == "disk"
            )  # its answers wait too
            if _is_writing(part, state, leading) and is_heard:
                return None  # a slow disk has its own obstacle
            # Only the time counts in which both nodes ran, as their statuses prove.
            waited_ms = self.now_ms - max(member.age_ms, leader.age_ms) - wait.since_ms
            if waited_ms >= STUCK_MS:
                waited_ms -= self._excused_ms(member, lead, wait)
            wait = wait._replace(is_stuck=is_cut or waited_ms >= _limit_ms(lead))
        return wait._replace(match=match)

    def _excused_ms(self, member: _Member, lead: NodeFrame, wait: _Wait) -> int:
        """A wait from an earlier term also includes an election, and the search for the end of the node's log."""
        once_ms = answer_ms(self.frame, lead.node, member.part.node)
        if once_ms and wait.term != member.state.term:
            return _limit_ms(lead) + _ELECTION_TRIPS * once_ms
        return once_ms

    def _continued(self, member: _Member, leader: _Member, match: int) -> _Wait | None:
        """Return the earlier wait, or after progress a new one."""
        (part, state) = member
        since_ms = self.now_ms - min(member.age_ms, leader.age_ms)
        now = _Wait(since_ms, part.process.starts, state.term, match, state.last)
        wait = self.before.get((state.group, part.node))
        if wait is None or _has_moved(wait, now, state.commit):
            if member is leader or (not leader.leads and state.last >= leader.state.last):
                return None  # it lacks nothing, so it only keeps a wait of an earlier term
            wait = now
        if (leader.part.node, part.node, state.group) in self.crossing:
            return wait._replace(since_ms=min(self.now_ms, wait.since_ms + self.step_ms))
        return wait


def answer_ms(frame: ClusterFrame, leader: int, node: int) -> int:
    """Return how long a healthy follower may need to confirm an entry, for its distance, delays and its sync."""
    hardware = frame.hardware
    ways = ((leader, node), (node, leader))
    delays_ms = sum(x.delay_ms for x in frame.faults for way in ways if way in x.links)
    return (
        delays_ms
        + (2 * hardware.one_way_ns(leader, node) + hardware.disk(node).sync_ns) // 1_000_000
    )


def crossing_appends(frame: ClusterFrame) -> set[tuple[int, int, int]]:
    """Return sender, receiver and group of the Appends that are crossing narrow links."""
    return {
        (part.node, link.node, group)
        for part in frame.nodes
        for link in (part.snapshot.links if part.fresh and part.snapshot else ())
        for group in link.crossing
    }


def _awaited_match(
    part: NodeFrame, lead: NodeFrame, leading: GroupSnapshot, *, is_cut: bool
) -> int | None:
    """Return the index that a node has confirmed to the leader; None if nobody waits for the node.

    If its Appends are cut, the next write would wait, so it counts as awaited already.
    """
    if leading.role != "leader":
        return 0
    if part is lead:
        is_confirmed = leading.commit >= leading.last or any(peer.match for peer in leading.peers)
        return None if is_confirmed else 0
    match = next((peer.match for peer in leading.peers if peer.node == part.node), None)
    if match is None or is_cut or lead.misses(part.node):
        return match
    return None if match >= leading.last else match


def _is_writing(part: NodeFrame, state: GroupSnapshot, leading: GroupSnapshot) -> bool:
    """The time that an emulated disk needs is no stall, but it shows as lag."""
    assert part.snapshot is not None
    lags = (part.snapshot.lag, *(leading.lags or ()))
    is_slow = any(x and (x.node, x.cause) == (part.node, "disk") for x in lags)
    return state.last > state.durable and (part.snapshot.wal.stalled_ns > 0 or is_slow)


def _has_moved(before: _Wait, now: _Wait, commit: int) -> bool:
    """A new leader knows no match index yet, so new committed entries show the progress across terms."""
    if now.match > before.match:
        return True
    has_more = now.term != before.term and commit > before.last
    return not before.is_stuck and (has_more or now.starts != before.starts)


def _limit_ms(lead: NodeFrame) -> int:
    assert lead.snapshot is not None
    return max(STUCK_MS, 2 * lead.snapshot.election_timeout_ns // 1_000_000)
