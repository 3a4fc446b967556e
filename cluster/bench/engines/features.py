"""`raftdeck bench badger`: the experiments of `node/engines/go/features.go`. They count, and measure no time."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, override

from cluster.bench.children import ChildError
from cluster.bench.harness import Bench, Needs, Results, Say, temporary
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, limit, required
from cluster.emulator.kind.engines import require_engine
from node.config import BADGER
from node.engines.go_program import program_path

_TRIALS: Final = {
    "atomicity": "a writer is killed; each transaction is whole, and none is lost",
    "isolation": "of two transactions with a write skew, one is refused",
    "snapshots": "an open transaction reads the value that was since replaced",
    "streams": "a stream has the key once, with its newest value",
    "compression": "a value reads the same without and with Zstandard",
    "checksums": "a value with a changed byte is not returned",
}


@dataclass(frozen=True, slots=True)
class BadgerBench(Bench):
    """Each feature that the write-amplification paper ascribes to BadgerDB is a row."""

    name = "badger"
    directory: Path

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        require_engine(BADGER)
        return Needs(1 << 28)

    @override
    def measure(self, say: Say) -> Results:
        """Run all experiments."""
        say(", ".join(_TRIALS))
        with temporary(self.directory / "stores") as directory:
            command = [str(program_path()), "features", str(directory)]
            done = subprocess.run(command, capture_output=True, errors="replace", check=False)
        if done.returncode:
            raise ChildError(f"BadgerDB: exit {done.returncode}: {done.stderr.strip()}")
        rows = [{"section": "feature", **json.loads(line)} for line in done.stdout.splitlines()]
        violations = sum(row["violations"] for row in rows)
        return Results(rows, [required(limit("violations", violations, 0))])


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the table of a report."""
    rows = {row["feature"]: row for row in report.section("feature")}
    text = (
        f"Compression makes a table of repeated text {rows['compression']['ratio']:.1f} times smaller."
        f" {rows['checksums']['unreported']} reads of a damaged value gave no error, but an empty value"
        " or no key. A node detects that with checksums of its own."
    )
    cells = [[name, x["trials"], x["violations"], _TRIALS[name]] for name, x in rows.items()]
    yield Section("BadgerDB's features", [text], ("FEATURE", "TRIALS", "FAILED", "A TRIAL"), cells)
