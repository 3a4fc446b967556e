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
    """Return a line for the user. Raises `OperationFailedError`.

    The first leaders may be cut off or missing, so there is time for an election, and its winner is asked too.
    A leader gives a transfer up after an election timeout. It is asked again while the node is healthy.
    """
    patience_s = LEAD_TIMEOUT_S + 2 * spec.timers.election_ms_max / 1000
    began = hopeful_at = waited_at = ask_at = time.monotonic()
    tried: set[tuple[int, int | None]] = set()
    outcome = "led already"
    commits = 0
    while True:
        frame = yield from fresh_frame()
        now = time.monotonic()
        leads = {(group, frame.leader(group)) for group in range(frame.groups)}
        if all(leader == node for _, leader in leads):
            if spec.preferred_leader:  # it must know that it was chosen, also where it led already
                yield from asked(node, "transfer", {"to": node})
            return f"{spec.names(node)} {outcome}{_preference(frame, spec, node)}"
        if all(part.node != node for part in frame.nodes):
            raise OperationFailedError(f"{spec.names(node)} has left the cluster")
        if node in frame.learners():
            name = spec.names(node)
            raise OperationFailedError(
                f"{name} is a learner, not a voter; first: raftdeck node promote {name}"
            )
        # One group of each leader is enough. Checking a thousand would block the supervisor.
        sample = {old: group for group, old in sorted(leads, reverse=True) if old and old != node}
        left_s = began + CATCH_UP_S - now
        lags = [
            lag
            for sampled in sample.values()
            if (lag := frame.lag(node, sampled)) and not lag.can_lead
        ]
        if all(lag.ms < 1000 * left_s for lag in lags):
            hopeful_at = now
        before = commits
        commits = _commits_in_pause(frame, sample)
        if left_s > 0 and (0 < before < commits or (lags and not frame.node(node).stuck)):
            waited_at = now
        if now > waited_at + patience_s or now > hopeful_at + _HOPELESS_S:
            raise OperationFailedError(_why_not(frame, node, min(sample.values(), default=0)))
        outcome = "leads now"
        if now >= ask_at:
            for old, group in sample.items():
                if not _may_ask(frame, group, node, is_first=(group, old) not in tried):
                    continue
                if (yield from asked(old, "transfer", {"to": node})) != "behind":
                    tried.add((group, old))
                elif left_s > 0:
                    waited_at = now
                    ask_at = now + _AGAIN_S
        yield


def _commits_in_pause(frame: ClusterFrame, sample: Mapping[int, int]) -> int:
    """This grows while the leaders finish the writes that they had accepted before the transfer."""
    rows = (frame.node(old).group(group) for old, group in sample.items())
    return sum(row.commit for row in rows if row and row.transfer)


def _may_ask(frame: ClusterFrame, group: int, node: int, *, is_first: bool) -> bool:
    """Writes wait during a transfer, so one that cannot succeed is not begun."""
    leader = frame.leader(group)
    obstacle = frame.obstacle(node, group)
    assert leader is not None
    if is_first:
        return bool(frame.held()) or (node in frame.connected(group) and obstacle not in _BLOCKING)
    leading = frame.node(leader).group(group)
    return leading is not None and not leading.transfer and node in frame.healthy(group)


def _why_not(frame: ClusterFrame, node: int, group: int) -> str:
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
    if frame.knobs is None or frame.knobs.slow:
        return ""
    voters = frame.voters()
    how = "; to keep it here: raftdeck tune --leader-region none"
    if not (preferred := leader_nodes(frame.knobs, voters)):
        preferred = tuple({spec.preferred_leader} & {*voters})
        how = " when the cluster is idle; see up --preferred-leader"
    if not preferred or node in preferred:
        return ""
    return f", but the leadership will return to {spec.names.join(preferred, ' or ')}{how}"
