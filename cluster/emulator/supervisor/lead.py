"""`node lead`: asks the leaders to hand over until one node leads all groups, or says why it cannot."""

import time
from collections.abc import Callable, Generator, Mapping
from typing import Any, Final

from cluster.common.exits import OperationFailedError
from cluster.emulator.knobs.leader import leader_nodes
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.readiness import obstacle_text

LEAD_TIMEOUT_S: Final = 2.0
"""A transfer takes about 10 ms, or fails after an election timeout."""
CATCH_UP_S: Final = 30.0
"""The command waits so long for its target. Writes go on meanwhile."""
_HOPELESS_S: Final = 1.0
"""A first estimate can be far too high, so it must stay too high for this time."""
_AGAIN_S: Final = 0.05
_BLOCKING: Final = (
    Obstacle.FAR_BEHIND,
    Obstacle.DISK_STALLED,
    Obstacle.NO_PROGRESS,
    Obstacle.UNHEARD,
)


def lead(
    spec: ClusterSpec,
    node: int,
    fresh_frame: Callable[[], Generator[None, None, ClusterFrame]],
    asked: Callable[[int, str, Mapping[str, Any]], Generator[None, None, Any]],
) -> Generator[None, None, str]:
    """Make `node` the leader of all groups. Return a line for the user, or raise `OperationFailedError`.

    `asked` sends a request to a node and returns the answer. The timeout leaves room for an election, whose winner is
    asked too. A leader aborts a transfer after an election timeout, and is asked again while `node` is healthy.
    """
    timeout_s = LEAD_TIMEOUT_S + 2 * spec.timers.election_ms_max / 1000
    began = in_time_at = progress_at = ask_at = time.monotonic()
    tried: set[tuple[int, int | None]] = set()  # each group and leader that has begun a transfer
    outcome = "led already"
    commits = 0
    while True:
        frame = yield from fresh_frame()
        now = time.monotonic()
        group_leaders = {(group, frame.leader(group)) for group in range(frame.groups)}
        if all(leader == node for _, leader in group_leaders):
            # The node must learn that the user chose it, or `--preferred-leader` would move the leadership away.
            if spec.preferred_leader:
                yield from asked(node, "transfer", {"to": node})
            return f"{spec.names(node)} {outcome}{_preference(frame, spec, node)}"
        if all(part.node != node for part in frame.nodes):
            raise OperationFailedError(f"{spec.names(node)} has left the cluster")
        if node in frame.learners():
            name = spec.names(node)
            raise OperationFailedError(
                f"{name} is a learner, not a voter; first: raftdeck node promote {name}"
            )
        # The lowest group of each other leader. Checking a thousand groups would block the supervisor.
        sample = {
            old_leader: group
            for group, old_leader in sorted(group_leaders, reverse=True)
            if old_leader and old_leader != node
        }
        left_s = began + CATCH_UP_S - now
        lags = [
            lag
            for sampled in sample.values()
            if (lag := frame.lag(node, sampled)) and not lag.can_lead
        ]
        if all(lag.ms < 1000 * left_s for lag in lags):
            in_time_at = now  # by the estimates, the node can still catch up before the deadline
        commits_before = commits
        commits = _commits_in_pause(frame, sample)
        # Restart the timeout while the leaders finish earlier writes, or the node is catching up.
        if left_s > 0 and (0 < commits_before < commits or (lags and not frame.node(node).stuck)):
            progress_at = now
        if now > progress_at + timeout_s or now > in_time_at + _HOPELESS_S:
            raise OperationFailedError(_why_not(frame, node, min(sample.values(), default=0)))
        outcome = "leads now"
        if now >= ask_at:
            for old_leader, group in sample.items():
                if not _may_ask(frame, group, node, is_first=(group, old_leader) not in tried):
                    continue
                if (yield from asked(old_leader, "transfer", {"to": node})) != "behind":
                    tried.add((group, old_leader))
                elif left_s > 0:  # the node must catch up first, so ask again soon
                    progress_at = now
                    ask_at = now + _AGAIN_S
        yield


def _commits_in_pause(frame: ClusterFrame, sample: Mapping[int, int]) -> int:
    """Return the sum of the commit indexes of the sampled groups that are in a transfer.

    `sample` maps each leader to one of its groups. The sum grows while the leaders finish writes accepted earlier.
    """
    rows = (frame.node(old).group(group) for old, group in sample.items())
    return sum(row.commit for row in rows if row and row.transfer)


def _may_ask(frame: ClusterFrame, group: int, node: int, *, is_first: bool) -> bool:
    """Tell whether to ask a group's leader for a transfer to `node` now. A hopeless transfer only blocks writes.

    The first request needs a connected node that can catch up. A repeat needs a healthy node and no running transfer.
    """
    leader = frame.leader(group)
    obstacle = frame.obstacle(node, group)
    assert leader is not None
    if is_first:  # while the user holds messages, the status says little, so always try once
        return bool(frame.held()) or (node in frame.connected(group) and obstacle not in _BLOCKING)
    leading = frame.node(leader).group(group)
    return leading is not None and not leading.transfer and node in frame.healthy(group)


def _why_not(frame: ClusterFrame, node: int, group: int) -> str:
    """Return the error message for a node that has not become the leader, with the likely cause."""
    of_group = f" --group {group}" if group else ""
    hint = f"see: raftdeck leader why{of_group}"
    if frame.held():
        hint = "messages are held"
    elif frame.leader(group) and node not in frame.connected(group):
        hint = "the leader does not reach it; see: raftdeck faults"
    elif why := obstacle_text(frame, node, group):
        hint = f"it is not ready ({why}); see: raftdeck status{of_group}"
    return f"{frame.names(node)} did not take over; {hint}"


def _preference(frame: ClusterFrame, spec: ClusterSpec, node: int) -> str:
    """Return a remark for the user if the leadership will move back from `node` to a preferred leader; else ""."""
    if frame.knobs is None or frame.knobs.slow:  # at the slow pace, leadership stays where it is
        return ""
    voters = frame.voters()
    advice = "; to keep it here: raftdeck tune --leader-region none"
    # The nodes of a leader region come first. Without one, `--preferred-leader` counts, if that node is a voter.
    if not (preferred := leader_nodes(frame.knobs, voters)):
        preferred = tuple({spec.preferred_leader} & {*voters})
        advice = " when the cluster is idle; see up --preferred-leader"
    if not preferred or node in preferred:
        return ""
    return f", but the leadership will return to {spec.names.join(preferred, ' or ')}{advice}"
