"""`bench failover`: how long no write is acknowledged when a leader fails, or hands over.

Theory of operation. A thread writes without a pause, one put at a time. In every round the bench does each of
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

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Final, Protocol

from cluster.bench.children import ChildError
from cluster.bench.failover.ours import OurSide
from cluster.bench.failover.outage import Outage
from cluster.bench.failover.peers import EtcdSide
from cluster.bench.page import Section
from cluster.bench.peers.etcd import find_etcd
from cluster.bench.report import BenchReport, Ratio, commit, limit, machine
from cluster.system.exits import MissingExtraError, UnfitEnvironmentError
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

Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Settings:
    """How often each case is measured, and where the files are (removed at the end)."""

    directory: Path
    rounds: int = 50
    peers: bool = False


class Side(Protocol):
    """A cluster whose leader can fail."""

    def measure(self, case: str) -> Outage | None:
        """Cause one event, wait until all is well again, and return what it cost. None: not possible."""


def failover(settings: Settings, say: Say) -> BenchReport:
    """Run the bench. Every process and file is gone at the end."""
    facts = machine(settings.directory)
    try:
        samples = _measure(settings, say)
    except (ChildError, TimeoutError) as error:
        raise UnfitEnvironmentError(f"{error}; see: raftdeck doctor") from None
    rows = [row(case, name, taken) for (case, name), taken in samples.items()]
    busy = facts["load_before"] > BUSY_LOAD * facts["cores"]
    return BenchReport("failover", rows, ratios(samples, busy=busy), facts, commit())


def _measure(settings: Settings, say: Say) -> dict[tuple[str, str], list[Outage]]:
    """Measure every case on every side, by turns. Return the results by (case, side)."""
    samples: dict[tuple[str, str], list[Outage]] = {}
    with contextlib.ExitStack() as stack:
        sides: dict[str, Side] = {}
        if settings.peers:
            program = find_etcd()
            if program is None:
                raise MissingExtraError(f"etcd is missing; {install_hint('peers')}")
            sides["etcd"] = stack.enter_context(EtcdSide(program, settings.directory / "etcd"))
        sides["ours"] = stack.enter_context(OurSide(settings.directory / "ours"))
        for number in range(1, settings.rounds + 1):
            told = []
            for case in CASES:
                for name, side in sides.items():
                    outage = side.measure(case)
                    if outage is not None:
                        samples.setdefault((case, name), []).append(outage)
                        told.append(f"{case} {name} {outage.total_ms:.0f} ms")
            say(f"round {number} of {settings.rounds}: {', '.join(told)}")
    return samples


def row(case: str, name: str, taken: Sequence[Outage]) -> dict[str, Any]:
    """Return one row: the medians of all parts, and the tail of the whole."""
    values: dict[str, Any] = {"case": case, "who": name, "rounds": len(taken)}
    for part in PARTS:
        reported = (getattr(outage, part) for outage in taken)
        middle = quantile((ms for ms in reported if ms is not None), 0.5)
        values[part] = None if middle is None else round(middle, 1)
    for fraction in (0.9, 0.99):
        slow = quantile([outage.total_ms for outage in taken], fraction)
        values[f"total_p{fraction * 100:.0f}_ms"] = None if slow is None else round(slow, 1)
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


_COLUMNS: Final = (
    ("TOTAL P50", "total_ms"),
    ("P90", "total_p90_ms"),
    ("P99", "total_p99_ms"),
    ("DETECTION", "detection_ms"),
    ("ELECTION", "election_ms"),
    ("FIRST COMMIT", "commit_ms"),
    ("GAP", "gap_ms"),
)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = ("CASE", "WHO", *(name for name, _ in _COLUMNS))
    rows = [(row["case"], row["who"], *(row[key] for _, key in _COLUMNS)) for row in report.rows]
    return [Section("Time until the next write, in ms; its parts are medians", (), columns, rows)]
