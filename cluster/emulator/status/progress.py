"""Finds the followers that are stuck: the leader waits for them, and they make no progress. Pure.

A *wait* lasts while the leader expects a follower to confirm entries, and begins again with each progress. `match` is
the highest index that the follower has confirmed. A *narrow* link has a limited bandwidth.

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
    """One node with its state in one group."""

    part: NodeFrame
    state: GroupSnapshot

    @property
    def leads(self) -> bool:
        return self.state.role == "leader"

    @property
    def age_ms(self) -> int:
        return self.part.snapshot_age_ms or 0


class _Wait(NamedTuple):
    """When a node last made progress, with its start count, term and last index then. Only `match` is kept current."""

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
        """The time of the previous frame."""

    def marked(self, frame: ClusterFrame, now_ms: int) -> ClusterFrame:
        """Update each follower's wait, and return the frame with `NodeFrame.stuck` filled in.

        `now_ms` is the frame's time on a monotonic clock.
        """
        poll = _Poll(
            frame=frame,
            now_ms=now_ms,
            step_ms=now_ms - self._marked_ms,
            before=self._waits,
            held=frame.held(),
            crossing=crossing_appends(frame),
        )
        # A stuck node stays stuck while it is silent, or while its group lacks a quorum.
        stuck_before = {key: wait for key, wait in self._waits.items() if wait.is_stuck}
        silent = {node_frame.node for node_frame in frame.nodes if not node_frame.fresh}
        waits = {
            (group, node): wait for (group, node), wait in stuck_before.items() if node in silent
        }
        stuck: defaultdict[int, list[int]] = defaultdict(list)
        for group, members in _members(frame).items():
            claimants = [member for member in members if member.leads]
            voters = members[0].state.voters or frame.nodes
            if not claimants and len(members) < quorum_size(len(voters)):
                for (waiting_group, node), kept_wait in stuck_before.items():
                    if waiting_group == group:
                        waits[group, node] = kept_wait
                continue
            # During an election, the member with the highest term and the longest log stands in for the leader.
            leader = max(
                claimants or members, key=lambda member: (member.state.term, member.state.last)
            )
            for member in members:
                if wait := poll.wait_of(member, leader):
                    waits[group, member.part.node] = wait
                    if wait.is_stuck and claimants:
                        stuck[member.part.node].append(group)
        self._waits = waits
        self._marked_ms = now_ms
        if not stuck:
            return frame
        nodes = tuple(
            replace(node_frame, stuck=tuple(stuck[node_frame.node])) for node_frame in frame.nodes
        )
        return replace(frame, nodes=nodes)


def _members(frame: ClusterFrame) -> dict[int, list[_Member]]:
    """Return, by group, the nodes with a fresh status. Quiescent groups are left out, except group 0."""
    groups = defaultdict(list)
    for node_frame in frame.nodes:
        if node_frame.fresh and node_frame.snapshot:
            for state in node_frame.snapshot.groups:
                groups[state.group].append((node_frame, state))
    return {
        group: [_Member(*member) for member in members]
        for group, members in groups.items()
        if not (group and all(state.quiescent for _, state in members))
    }


class _Poll(NamedTuple):
    """One frame, with the followers' waits from the frame `step_ms` before it (`before`, by group and node).

    `held` has the nodes whose messages a fault holds, and `crossing` the result of `crossing_appends`.
    """

    frame: ClusterFrame
    now_ms: int
    step_ms: int
    before: dict[tuple[int, int], _Wait]
    held: set[int]
    crossing: set[tuple[int, int, int]]

    def wait_of(self, member: _Member, leader: _Member) -> _Wait | None:
        """Return the leader's updated wait for a member, with `is_stuck` decided; None if the leader does not wait for it.

        During an election, `leader` is the member with the newest log, and nobody becomes stuck.
        """
        node_frame, state = member
        leader_frame, leader_state = leader
        is_cut = any(
            fault.cuts_appends(leader_frame.node, node_frame.node) for fault in self.frame.faults
        )
        match = _awaited_match(node_frame, leader_frame, leader_state, is_cut=is_cut)
        # While a fault holds the messages of either node, no progress is expected.
        if match is None or not self.held.isdisjoint((node_frame.node, leader_frame.node)):
            return None
        wait = self._continued(member, leader, match)
        if wait is None or not leader.leads:
            return wait
        follows = (state.leader, state.term) == (leader_frame.node, leader_state.term)
        # In group 0, a node that does not follow the leader needs no mark: it already counts as unhealthy.
        can_get_stuck = node_frame is not leader_frame and (follows or state.group != 0)
        if can_get_stuck and not wait.is_stuck:
            lag = node_frame.snapshot.lag if node_frame.snapshot else None
            answers_wait_for_disk = lag and lag.cause == "disk"
            is_heard = not leader_frame.misses(node_frame.node) or answers_wait_for_disk
            if _is_writing(node_frame, state, leader_state) and is_heard:
                return None  # it is reported as a slow or stalled disk instead
            # Count only up to the older of the two statuses, because later progress would not be visible yet.
            waited_ms = self.now_ms - max(member.age_ms, leader.age_ms) - wait.since_ms
            if waited_ms >= STUCK_MS:
                waited_ms -= self._excused_ms(member, leader_frame, wait)
            wait = wait._replace(is_stuck=is_cut or waited_ms >= _limit_ms(leader_frame))
        return wait._replace(match=match)

    def _excused_ms(self, member: _Member, leader_frame: NodeFrame, wait: _Wait) -> int:
        """Return how much of a wait does not count, because distance, delay faults and an emulated sync explain it.

        A wait from an earlier term also includes an election, and the new leader's search for the end of the node's
        log.
        """
        round_trip_ms = answer_ms(self.frame, leader_frame.node, member.part.node)
        if round_trip_ms and wait.term != member.state.term:
            return _limit_ms(leader_frame) + _ELECTION_TRIPS * round_trip_ms
        return round_trip_ms

    def _continued(self, member: _Member, leader: _Member, match: int) -> _Wait | None:
        """Return the member's earlier wait, or a new one if it has made progress; None if it lacks no entries.

        The time in which an Append crosses a narrow link to the member does not count, so it moves the wait's start
        forward.
        """
        (node_frame, state) = member
        since_ms = self.now_ms - min(member.age_ms, leader.age_ms)
        new_wait = _Wait(since_ms, node_frame.process.starts, state.term, match, state.last)
        wait = self.before.get((state.group, node_frame.node))
        if wait is None or _has_moved(wait, new_wait, state.commit):
            if member is leader or (not leader.leads and state.last >= leader.state.last):
                return None  # no log is ahead of its own, so no new wait begins
            wait = new_wait
        if (leader.part.node, node_frame.node, state.group) in self.crossing:
            return wait._replace(since_ms=min(self.now_ms, wait.since_ms + self.step_ms))
        return wait


def answer_ms(frame: ClusterFrame, leader: int, node: int) -> int:
    """Return how long a healthy follower may need to confirm an entry: the round trip, delay faults and one emulated sync."""
    hardware = frame.hardware
    links = ((leader, node), (node, leader))
    delays_ms = sum(
        fault.delay_ms for fault in frame.faults for link in links if link in fault.links
    )
    hardware_ns = 2 * hardware.one_way_ns(leader, node) + hardware.disk(node).sync_ns
    return delays_ms + hardware_ns // 1_000_000


def crossing_appends(frame: ClusterFrame) -> set[tuple[int, int, int]]:
    """Return (sender, receiver, group) for each Append that is still in transit on a link with limited bandwidth."""
    return {
        (node_frame.node, link.node, group)
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot
        for link in node_frame.snapshot.links
        for group in link.crossing
    }


def _awaited_match(
    node_frame: NodeFrame, leader_frame: NodeFrame, leader_state: GroupSnapshot, *, is_cut: bool
) -> int | None:
    """Return a node's match index while the leader waits for it to confirm entries; None if the leader does not wait.

    If the node's Appends are cut (`is_cut`), or the leader does not hear it, the next write would wait for it. So
    that counts as waiting too.
    """
    if leader_state.role != "leader":  # an election: nobody has confirmed anything yet
        return 0
    if node_frame is leader_frame:
        # The leader itself waits until its log is committed, or any follower has confirmed an entry to it.
        is_confirmed = leader_state.commit >= leader_state.last or any(
            peer.match for peer in leader_state.peers
        )
        return None if is_confirmed else 0
    match = next((peer.match for peer in leader_state.peers if peer.node == node_frame.node), None)
    if match is None or is_cut or leader_frame.misses(node_frame.node):
        return match
    return None if match >= leader_state.last else match


def _is_writing(node_frame: NodeFrame, state: GroupSnapshot, leader_state: GroupSnapshot) -> bool:
    """Tell whether a follower has entries that wait for its stalled or slow disk.

    A slow emulated disk reports no stall. It shows as a lag with the cause "disk", in the follower's or the leader's
    status.
    """
    assert node_frame.snapshot is not None
    lags = (node_frame.snapshot.lag, *(leader_state.lags or ()))
    is_slow = any(lag and (lag.node, lag.cause) == (node_frame.node, "disk") for lag in lags)
    return state.last > state.durable and (node_frame.snapshot.wal.stalled_ns > 0 or is_slow)


def _has_moved(before: _Wait, now: _Wait, commit: int) -> bool:
    """Tell whether a follower has made progress since its wait began. A restart counts, unless it was stuck.

    A new leader knows no match index yet, so new committed entries show the progress across terms.
    """
    if now.match > before.match:
        return True
    has_newer_commits = now.term != before.term and commit > before.last
    return not before.is_stuck and (has_newer_commits or now.starts != before.starts)


def _limit_ms(leader_frame: NodeFrame) -> int:
    """Return the time without progress after which this leader's follower is stuck."""
    assert leader_frame.snapshot is not None
    return max(STUCK_MS, 2 * leader_frame.snapshot.election_timeout_ns // 1_000_000)
