"""`bench failover`: how long no write is acknowledged when a leader fails, or hands over.

Theory of operation. Around each event, a thread writes one put at a time. In every round the bench does each of
these to the leader, one after the other:

    kill       SIGKILL
    freeze     SIGSTOP; it continues after the measurement
    stall      its disk hangs
    transfer   it is asked to hand its leadership over

The time from the event to the first write that the *new* leader acknowledged has three parts. The nodes report
the two moments between them:

    detection     until the later leader noticed that it needs a leader (or was told to take over)
    election      until it was elected
    first commit  until a client got its next answer

A leader that hands over, or whose disk hangs, still acknowledges writes for a while. So `gap` is the longest
time between two acknowledged writes: what a client notices. With `--peers`, etcd does the same in the same run.
"""

import contextlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.failover.ours import OurSide
from cluster.bench.failover.outage import Outage
from cluster.bench.failover.peers import EtcdSide
from cluster.bench.harness import Bench, Needs, Results, Say, by_turns
from cluster.bench.page import Section, table
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.report import BenchReport, Ratio, limit, rounded
from cluster.common.exits import MissingExtraError
from node.system.machine import usable_cpus
from wal.common.extras import install_hint
from wal.common.quantiles import quantile

CASES: Final = ("kill", "freeze", "stall", "transfer")
_LIMITS: Final = (
    ("sigkill_p50_ms", "kill", 0.5, 60.0),
    ("sigkill_p90_ms", "kill", 0.9, 150.0),
    ("sigstop_p90_ms", "freeze", 0.9, 500.0),
    ("transfer_p90_ms", "transfer", 0.9, 50.0),
)
"""Name, case, quantile, and the limit on a quiet machine."""
BUSY_LOAD: Final = 1.0
"""With more load per core before the bench, a missed limit proves nothing."""
PARTS: Final = tuple(spec.name for spec in fields(Outage))


@dataclass(frozen=True, slots=True)
class FailoverBench(Bench):
    """How often each case is measured, and where the files are (removed at the end)."""

    name = "failover"
    directory: Path
    rounds: int = 50
    peers: bool = False

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(has_servers=self.peers)

    @override
    def measure(self, say: Say) -> Results:
        """Measure every case on every side, by turns."""
        busy = os.getloadavg()[0] > BUSY_LOAD * usable_cpus()
        with contextlib.ExitStack() as stack:
            sides: dict[str, EtcdSide | OurSide] = {}
            if self.peers:
                if (program := newest_etcd()) is None:
                    raise MissingExtraError(f"etcd is missing; {install_hint('peers')}")
                sides["etcd"] = stack.enter_context(EtcdSide(program, self.directory / "etcd"))
            sides["ours"] = stack.enter_context(OurSide(self.directory))
            events = [event for event in product(CASES, sides) if event != ("stall", "etcd")]
            turns = {f"{case} {who}": partial(sides[who].measure, case) for case, who in events}
            taken = by_turns(turns, self.rounds, say, lambda outage: f"{outage.total_ms:.0f} ms")
        samples = dict(zip(events, taken.values(), strict=True))
        rows = [row(case, who, own) for (case, who), own in samples.items()]
        return Results(rows, ratios(samples, busy=busy))


def row(case: str, name: str, taken: Sequence[Outage]) -> dict[str, Any]:
    """Return one row: the medians of all parts, and the tail of the whole."""
    values: dict[str, Any] = {"case": case, "who": name, "rounds": len(taken)}
    for part in PARTS:
        reported = (getattr(outage, part) for outage in taken)
        values[part] = rounded(quantile((ms for ms in reported if ms is not None), 0.5), 1)
    for fraction in (0.9, 0.99):
        slow = quantile([outage.total_ms for outage in taken], fraction)
        values[f"total_p{fraction * 100:.0f}_ms"] = rounded(slow, 1)
    values["every_total_ms"] = [round(outage.total_ms, 1) for outage in taken]
    return values


def ratios(samples: Mapping[tuple[str, str], Sequence[Outage]], *, busy: bool) -> list[Ratio]:
    """Compare our times with their limits. `busy`: the machine had other work."""
    return [
        limit(
            name,
            quantile([outage.total_ms for outage in samples.get((case, "ours"), ())], fraction),
            goal,
            disturbed=busy,
        )
        for name, case, fraction, goal in _LIMITS
    ]


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = {
        "CASE": "case",
        "WHO": "who",
        "TOTAL P50": "total_ms",
        "P90": "total_p90_ms",
        "P99": "total_p99_ms",
        "DETECTION": "detection_ms",
        "ELECTION": "election_ms",
        "FIRST COMMIT": "commit_ms",
        "GAP": "gap_ms",
    }
    return table("Time until the next write, in ms; its parts are medians", report.rows, columns)
