"""Finds the followers that are stuck: the leader waits for them, and they make no progress. Pure.

One frame cannot tell, because a follower under load always lacks some entries. So `ProgressWatch` compares
frames. A wait continues across elections: if no Append arrives anywhere, no leader lasts for a second.
A stuck node stays so until it confirms an entry, or until another node confirms one to it as the leader.
The time in which an Append crosses a narrow link does not count. It does not end the wait either, because a follower
may drop every Append that arrives.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.view.frames import ClusterFrame, NodeFrame
from node.raft.quorum import quorum_size
from node.status.metrics import GroupSnapshot

STUCK_MS: Final = 1_000
"""A follower is stuck after this time without progress, and after two election timeouts of its leader.
These are longer on a busy machine."""

_Members = list[tuple[NodeFrame, GroupSnapshot]]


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
        groups: defaultdict[int, _Members] = defaultdict(list)
        held, crossing = frame.held(), crossing_appends(frame)
        step_ms, self._marked_ms = now_ms - self._marked_ms, now_ms
        for part in frame.nodes:
            for state in part.snapshot.groups if part.fresh and part.snapshot else ():
                if not (state.quiescent and state.group):  # group 0 shows who is not heard
                    groups[state.group].append((part, state))
        before, silent = self._waits, {part.node for part in frame.nodes if not part.fresh}
        self._waits = {key: x for key, x in before.items() if x.is_stuck and key[1] in silent}
        stuck: defaultdict[int, list[int]] = defaultdict(list)
        for group, members in groups.items():
            claims = [member for member in members if member[1].role == "leader"]
            if not claims and len(members) < quorum_size(len(members[0][1].voters or frame.nodes)):
                self._waits |= {
                    key: x for key, x in before.items() if x.is_stuck and key[0] == group
                }
                continue
            lead, leading = max(claims or members, key=lambda x: (x[1].term, x[1].last))
            for part, state in members:
                is_cut = any(x.cuts_appends(lead.node, part.node) for x in frame.faults)
                match = _awaited_match(part, lead, leading, is_cut=is_cut)
                if match is None or part.node in held or lead.node in held:
                    continue
                ages = part.snapshot_age_ms or 0, lead.snapshot_age_ms or 0
                now = _Wait(now_ms - min(ages), part.process.starts, state.term, match, state.last)
                wait = before.get((group, part.node))
                if wait is None or _has_moved(wait, now, state.commit):
                    if part is lead or (not claims and state.last >= leading.last):
                        continue  # it lacks nothing, so it only keeps a wait of an earlier term
                    wait = now
                if (lead.node, part.node, group) in crossing:
                    wait = wait._replace(since_ms=min(now_ms, wait.since_ms + step_ms))
                follows = part is not lead and (state.leader, state.term) == (
                    lead.node,
                    leading.term,
                )
                if claims and follows and not wait.is_stuck:
                    if _is_writing(part, state) and not lead.misses(part.node):
                        continue  # a slow disk has its own obstacle
                    # Only the time counts in which both nodes ran, as their statuses prove.
                    is_late = now_ms - max(ages) - wait.since_ms >= _limit_ms(lead)
                    wait = wait._replace(is_stuck=is_late or is_cut)
                self._waits[group, part.node] = wait._replace(match=match) if claims else wait
                if wait.is_stuck and claims:
                    stuck[part.node].append(group)
        if not stuck:
            return frame
        nodes = tuple(replace(part, stuck=tuple(stuck[part.node])) for part in frame.nodes)
        return replace(frame, nodes=nodes)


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


def _is_writing(part: NodeFrame, state: GroupSnapshot) -> bool:
    assert part.snapshot is not None
    return state.last > state.durable and part.snapshot.wal.stalled_ns > 0


def _has_moved(before: _Wait, now: _Wait, commit: int) -> bool:
    """A new leader knows no match index yet, so new committed entries show the progress across terms."""
    if now.match > before.match:
        return True
    has_more = now.term != before.term and commit > before.last
    return not before.is_stuck and (has_more or now.starts != before.starts)


def _limit_ms(lead: NodeFrame) -> int:
    assert lead.snapshot is not None
    return max(STUCK_MS, 2 * lead.snapshot.election_timeout_ns // 1_000_000)
