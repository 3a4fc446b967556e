"""Waits until the nodes have replayed their Raft logs. Until then, their status shows old distributed logs or none.

A group is *settled* on a node that leads it, and has committed both the newest membership and an entry of its own term.
"""

import time
from collections.abc import Callable, Generator, Sequence
from typing import Final

from cluster.common.exits import UnavailableError
from cluster.emulator.status.dlog import reports
from cluster.emulator.status.frames import ClusterFrame
from node.status.metrics import GroupSnapshot

_ELECTION_S: Final = 3.0
"""The wait for a leader is short, because a membership change may be what a stuck group needs."""
_REPLAY_S: Final = 100.0
"""The wait for the replay is as long as a membership change may take. `cluster.emulator.local.ACT_TIMEOUT_S` covers both."""


def until_replayed(
    fresh_frame: Callable[[], Generator[None, None, ClusterFrame]],
    groups_of: Callable[[int], Sequence[GroupSnapshot]],
) -> Generator[None]:
    """Wait until the leaders have applied what they had committed. Raises `UnavailableError` after `_REPLAY_S`.

    Then also wait, for at most `_ELECTION_S`, until the members of the cluster are known.
    """
    began_s = time.monotonic()
    last_replaying_s = began_s
    # The index to apply, by group and term: the first commit index that we see. Under load, no node reaches the newest.
    targets: dict[tuple[int, int], int] = {}
    while True:
        frame = yield from fresh_frame()
        now = time.monotonic()
        settled = [
            group
            for node_frame in frame.nodes
            for group in groups_of(node_frame.node)
            if group.settled
        ]
        for group in settled:
            targets.setdefault((group.group, group.term), group.commit)
        if any(group.applied < targets[group.group, group.term] for group in settled):
            last_replaying_s = now
            if now > began_s + _REPLAY_S:
                raise UnavailableError(
                    "the nodes are still applying their logs, and nothing was changed;"
                    " first run: raftdeck status --wait 'caughtup>=1'"
                )
        elif _knows_members(frame, settled) or now > last_replaying_s + _ELECTION_S:
            return
        yield


def _knows_members(frame: ClusterFrame, settled: Sequence[GroupSnapshot]) -> bool:
    """Tell whether group 0 has a settled leader, and the distributed log service, if any, knows the members."""
    log_reports = reports(frame).values()
    if log_reports and not any(report.members for report in log_reports):
        return False
    return any(group.group == 0 for group in settled)
