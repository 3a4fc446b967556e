"""Compares the log's own counts of system calls with the kernel's, in one run under strace.

python -m cluster.bench.wal.strace VARIANT DIRECTORY      (the child: prints its own counts)
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from cluster.bench.wal.variants import ALL_TOGETHER, BY_NAME, CASE, NAIVE, fresh_log, write_all

_TIMEOUT_S: Final = 120
_CALL: Final = re.compile(r"\b(\w+)\(\d+<[^>]*/(?:\d{8}\.wal|spare-\d+\.free)>")
"""A call on an open segment, or on a spare one that is being prepared, as `strace -y` shows it."""
_WRITES: Final = frozenset({"write", "pwrite64", "pwritev", "pwritev2"})
_SYNCS: Final = frozenset({"fsync", "fdatasync"})


def cross_check(directory: Path) -> list[dict[str, Any]]:
    """Return a row for the naive log and one for all optimisations together; none without strace."""
    strace = shutil.which("strace")
    if strace is None:
        return []
    rows = []
    for name in (NAIVE, ALL_TOGETHER):
        trace = directory / "trace"
        command = [
            strace,
            "-f",
            "-y",
            "-qq",
            "-o",
            str(trace),
            "-e",
            f"trace={','.join(sorted(_WRITES | _SYNCS))}",
            sys.executable,
            "-P",
            "-m",
            __name__,
            name,
            str(directory / "traced"),
        ]
        child = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=_TIMEOUT_S
        )
        row: dict[str, Any] = {"section": "strace", "case": name, "own": None, "strace": None}
        if child.returncode:
            row["note"] = (child.stderr.strip().splitlines() or ["strace failed"])[-1]
        else:
            row["own"] = json.loads(child.stdout)
            row["strace"] = counted(trace.read_text("utf-8", "replace"))
        row["agree"] = row["own"] is not None and row["own"] == row["strace"]
        trace.unlink(missing_ok=True)
        rows.append(row)
    return rows


def counted(trace: str) -> dict[str, int]:
    """Count the writes and syncs of segments in a trace. A resumed call counts once."""
    names = [match[1] for match in map(_CALL.search, trace.splitlines()) if match]
    return {
        "writes": sum(name in _WRITES for name in names),
        "syncs": sum(name in _SYNCS for name in names),
    }


def main(name: str, directory: str) -> None:
    """Run a variant once, with its warm-up, and print the log's counters."""
    variant = BY_NAME[name]
    with fresh_log(Path(directory), variant.policy_for(CASE)) as (log, fs, index):
        write_all(log, variant, CASE, CASE.payloads(), index)
        log.flush().wait()
    sys.stdout.write(json.dumps({"writes": fs.calls.writes, "syncs": fs.calls.syncs}) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
