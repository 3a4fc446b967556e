"""What `raftdeck demo` prints at its end, as text or as JSON: the judged checks, and the demo's own figures."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from cluster.common.text.plain import printable
from cluster.emulator.status.catch_up import CatchUp, outcome_text
from cluster.testing.chaos.report.result import TEST_SCHEMA
from cluster.testing.check.finding import Finding, Verdict, worst
from cluster.testing.kinds.built_in.audit import StoreAudit
from cluster.testing.kinds.built_in.demo.inspector import NodeTotals
from cluster.testing.kinds.built_in.demo.tour import TourEvent
from cluster.testing.load.demo import Acknowledged, DemoPlan

_MB: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class DemoSummary:
    """A finished run."""

    plan: DemoPlan
    nodes: int
    seconds: float
    """From the first put to the last answer."""
    acknowledged: Acknowledged
    faults: tuple[TourEvent, ...]
    findings: StoreAudit
    totals: tuple[NodeTotals, ...]
    leaders: dict[int, int]
    data_dir: Path
    checks: Sequence[Finding]
    notes: Sequence[str] = ()
    """Both come from `cluster.testing.chaos.judge.judges`."""
    returns: Sequence[CatchUp] = ()
    began_unix_ms: int = 0
    """The times of the faults count from here."""

    @property
    def verdict(self) -> Verdict:
        """The worst result of the checks. "Unknown" is never a pass."""
        return worst(self.checks)

    @property
    def summary(self) -> str:
        """The verdict in one line, for the recording."""
        acked, found = self.acknowledged, self.findings
        return (
            f"{self.verdict.upper()}: {len(acked.digests):,} acked, {len(found.lost)} lost,"
            f" {len(found.duplicated)} duplicated"
        )

    @property
    def elections(self) -> int:
        """Terms that had a leader, with the first election."""
        return len(self.leaders)

    def document(self) -> dict[str, Any]:
        """Return the JSON document of `--json`."""
        acked = self.acknowledged
        return {
            "schema": TEST_SCHEMA,
            "kind": "demo",  # a scenario's document has the same schema, and other fields
            "scenario": "demo",
            "verdict": self.verdict,
            "checks": [
                {"name": one.judge, "verdict": one.verdict, "detail": one.reason}
                for one in self.checks
            ],
            "notes": list(self.notes),
            "faults": [asdict(fault) for fault in self.faults],
            "returns": [way.document() for way in self.returns],
            "ops": {
                "acked": len(acked.digests),
                "lost": len(self.findings.lost),
                "duplicated": len(self.findings.duplicated),
                "unknown": len(acked.unknown),
                "refused": len(acked.refused),
                "phantoms": len(self.findings.phantoms),
            },
            "run_dir": str(self.data_dir),
            "input": {
                "name": self.plan.workload.name,
                "items": self.plan.workload.items,
                "bytes": self.plan.workload.value_bytes,
                "rounds": round(self.plan.rounds, 3),
                "acked_bytes": acked.value_bytes,
            },
            "cluster": {"nodes": self.nodes, "elections": self.elections, "leaders": self.leaders},
            "seconds": round(self.seconds, 3),
            "per_node": [self._node_row(total) for total in self.totals],
            "views": [
                {
                    "source": view.source,
                    "keys": view.keys,
                    "bytes": view.value_bytes,
                    "sha256": view.sha256,
                }
                for view in self.findings.views
            ],
        }

    def lines(self) -> Iterator[str]:
        """Yield the summary as text."""
        acked, found = self.acknowledged, self.findings
        workload = self.plan.workload
        yield f"input        {workload.name}: {workload.items:,} items, {workload.value_bytes / _MB:,.1f} MB"
        yield (
            f"acked        {len(acked.digests):,} puts, {acked.value_bytes / _MB:,.1f} MB in {self.seconds:.1f} s"
        )
        if acked.overwrites_sent:
            yield f"overwritten  {len(acked.overwrites_sent)} further keys, checked by their versions"
        yield f"lost         {len(found.lost)}"
        yield f"duplicated   {len(found.duplicated)}"
        yield f"unknown      {len(acked.unknown)} (no answer: they may or may not be there)"
        yield f"elections    {self.elections}   " + ", ".join(
            f"n{node} (term {term})" for term, node in self.leaders.items()
        )
        yield "next write   how long after each event a new write was acknowledged"
        for fault in self.faults:
            time = "–" if fault.next_write_ms is None else f"{fault.next_write_ms:,.0f} ms"
            yield f"  {fault.at_s:5.1f} s  {fault.kind:<10}{fault.target:<12}{time:>10}"
            yield from (f"{'':13}{part}" for part in fault.effect.split(", ") if part)
        for place, way in enumerate(self.returns):
            at_s = (way.began_unix_ms - self.began_unix_ms) / 1000
            yield f"{'' if place else 'catch-up':<13}n{way.node} {outcome_text(way)} (from {at_s:.1f} s)"
        yield "node        starts    fsyncs   entries/fsync   WAL MB/s"
        for total in self.totals:
            row = self._node_row(total)
            per_fsync = row["entries_per_fsync"]
            shown = "–" if per_fsync is None else f"{per_fsync:.1f}"
            yield f"  n{total.node:<9}{total.lives:>6}{total.fsyncs:>10,}{shown:>16}{row['wal_MB_per_s']:>11.1f}"
        yield "read back    " + ", ".join(
            f"{view.source} {view.keys:,} keys" for view in found.views
        )
        for note in self.notes:
            yield f"note         {printable(note)}"
        for check in self.checks:
            if check.verdict is not Verdict.PASS:
                yield f"{check.verdict.upper():<13}{check.judge}: {check.reason}"
        yield f"verdict      {self.verdict}"

    def _node_row(self, total: NodeTotals) -> dict[str, Any]:
        per_fsync = total.entries_per_fsync
        return {
            "node": total.node,
            "lives": total.lives,
            "fsyncs": total.fsyncs,
            "entries": total.entries,
            "entries_per_fsync": None if per_fsync is None else round(per_fsync, 2),
            "wal_MB_per_s": round(total.bytes_written / _MB / self.seconds, 2),
        }
