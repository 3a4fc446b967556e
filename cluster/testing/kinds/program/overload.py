"""Tells a machine that is too slow for a user's nodes from nodes that flood it.

Both end alike: if raftdeck delivers messages late, a correct node repeats them, and the backlog grows. They differ
in how they begin. A flood is far beyond ordinary traffic by the time that raftdeck falls behind. In an overload,
raftdeck falls behind first.
"""

import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.external.maelstrom.counts import CLIENTS, SERVERS, map_counts, total, used_links
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import ADVICE
from cluster.testing.check.finding import Finding, Topic
from node.system.counters import busy_seconds

LOOK_S: Final = 0.5
BUSY_SHARE: Final = 0.8
"""A host is behind if it runs or waits for a core for this share of the time."""
LASTING_S: Final = 3.0
"""A shorter overload excuses nothing, and a shorter break does not end one."""
ONSET_S: Final = 2.0
"""Traffic must stay ordinary for this first part of an overload."""
PER_REQUEST: Final = 4
"""Ordinary messages on each link for one request of a client: gossip and its reply, each repeated once."""
PER_SECOND: Final = 20
"""Further ones from timers."""
CAN_EXPLAIN: Final = "\nThat can explain: "
_OF_TIMING: Final = (Topic.SERVICE, Topic.RECOVERY, Topic.ELECTIONS)


@dataclass(slots=True)
class Overloads:
    """Collects the times in which raftdeck was behind through no fault of the nodes. No I/O."""

    times: list[tuple[float, float]]

    def take(self, at_s: float, busy: float, *, requests: int, messages: int, links: int) -> None:
        """Take the busiest host's share of the last interval, and the counts since the start."""
        if busy < BUSY_SHARE:
            return
        goes_on = bool(self.times) and at_s < self.times[-1][1] + LASTING_S
        begin = self.times.pop()[0] if goes_on else max(0, at_s - LOOK_S)
        is_ordinary = messages <= links * (PER_REQUEST * requests + PER_SECOND * at_s)
        if is_ordinary or at_s > begin + ONSET_S:
            self.times.append((begin, at_s))


def watch_hosts(
    evidence: Evidence,
    data_dir: Path,
    pids: Callable[[], Collection[int]],
    now: Callable[[], float],
    stopping: threading.Event,
) -> None:
    """Fill `evidence.overloads`. It asks only the kernel, because the supervisor may be late too."""
    counts, overloads = map_counts(data_dir), Overloads(evidence.overloads)
    at_s, busy_s = now(), _busy_s(pids())
    while not stopping.wait(LOOK_S):
        began_s, before, at_s, busy_s = at_s, busy_s, now(), _busy_s(pids())
        most_s = max((busy_s[pid] - before[pid] for pid in busy_s.keys() & before), default=0)
        overloads.take(
            round(at_s, 3),
            most_s / (at_s - began_s),
            requests=total(counts, CLIENTS) // 2,
            messages=total(counts, SERVERS),
            links=len(used_links(counts)) + len(busy_s),
        )


def _busy_s(pids: Collection[int]) -> dict[int, float]:
    return {pid: seconds for pid in pids if (seconds := busy_seconds(pid)) is not None}


def overload_at(evidence: Evidence, at_s: float | None) -> str:
    """Describe the overload at a time, or with None at any time; empty if there was none."""
    for begin, end in evidence.overloads:
        if end - begin >= LASTING_S and (at_s is None or begin <= at_s <= end + 2 * LOOK_S):
            return (
                f"raftdeck could not keep up from {begin:.0f} s to {end:.0f} s: it had too little CPU to"
                f" deliver the messages in time; {ADVICE}"
            )
    return ""


def excused(evidence: Evidence, finding: Finding) -> Finding:
    """Return a failure as unknown if late messages can explain it. A wrong answer stays a failure."""
    anomalies, why = set(finding.counts or ()), ""
    if finding.topic in _OF_TIMING:
        why = overload_at(evidence, None)
    elif finding.topic is Topic.CONVERGENCE and anomalies <= {"lost", "wrong-sum"}:
        why = overload_at(evidence, evidence.final_s)
    return finding.doubted(why, CAN_EXPLAIN)
