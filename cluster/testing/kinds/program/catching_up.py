"""Waits until the followers of a user's Raft have learned the leader's commit index."""

from collections.abc import Callable, Collection, Generator
from typing import Final

from cluster.common.names import NodeNames
from cluster.emulator.status.guests import GuestReport
from cluster.external.maelstrom.rules import Breach, lagging
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S

REPORT_S: Final = 0.2
"""How often a waiting run asks the supervisor for the statuses."""


def catch_up(
    report: Callable[[], GuestReport],
    nodes: Collection[int],
    names: NodeNames,
    now: Callable[[], float],
) -> Generator[None, None, Breach | None]:
    """Return a breach if one of `nodes` stays behind. Raft demands no speed, so any progress gives more time."""
    seen = report()
    commit, best, deadline = seen.led_commit, -1, 0.0
    while True:
        latest = [one for one in seen.latest if one.node in nodes]
        if (reached := sum(min(one.commit or 0, commit) for one in latest)) > best:
            best, deadline = reached, now() + STEP_TIMEOUT_S
        breach = lagging(latest, min(commit, seen.led_commit), names)
        if breach is None or now() > deadline:
            return breach
        due = now() + REPORT_S
        while now() < due:
            yield
        seen = report()
