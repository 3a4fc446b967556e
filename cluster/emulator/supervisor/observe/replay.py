"""Waits until the nodes' status is about the present. While they replay their logs, it shows old logs or none."""

import time
from collections.abc import Callable, Generator, Sequence
from typing import Final

from cluster.common.exits import UnavailableError
from cluster.emulator.status.dlog import reports
from cluster.emulator.status.frames import ClusterFrame
from node.status.metrics import GroupSnapshot

_ELECTION_S: Final = 3.0
"""Only so long, because a change of the members may be what a stuck group needs."""
_REPLAY_S: Final = 100.0
"""As long as the change itself may take. `cluster.emulator.local.ACT_TIMEOUT_S` covers both."""


def until_replayed(
    fresh_frame: Callable[[], Generator[None, None, ClusterFrame]],
    groups_of: Callable[[int], Sequence[GroupSnapshot]],
) -> Generator[None]:
    """Wait until the leaders have applied what they had committed. Raises `UnavailableError`."""
    began = replaying_at = time.monotonic()
    commits: dict[tuple[int, int], int] = {}
    """By group and term: the first commit index of that term. Under load, no node reaches the newest one."""
    while True:
        frame, now = (yield from fresh_frame()), time.monotonic()
        rows = [own for each in frame.nodes if (own := groups_of(each.node))]
        settled = [row for own in rows for row in own if row.settled]
        for row in settled:
            commits.setdefault((row.group, row.term), row.commit)
        if any(row.applied < commits[row.group, row.term] for row in settled):
            replaying_at = now
            if now > began + _REPLAY_S:
                raise UnavailableError(
                    "the nodes are still applying their logs, and nothing was changed;"
                    " first run: raftdeck status --wait 'caughtup>=1'"
                )
        else:
            found = reports(frame).values()
            is_known = not found or any(report.members for report in found)
            if (
                is_known and any(x.group == 0 for x in settled)
            ) or now > replaying_at + _ELECTION_S:
                return
        yield
