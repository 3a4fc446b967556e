"""Compares a sweep of the nodes with `bench replication`: python -m scripts.sweep_vs_bench [WRITERS [VALUE_BYTES]].

Run it on a quiet machine. It exits with 1 if the two spreads of a size do not overlap, or if the sweep takes a minute.
The bench sends at most four requests at a time, and puts further writes into them. So only up to four writers are the
same load for both.
"""

import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from cluster.bench.clusters import launched
from cluster.bench.replication.contestants import Case, OurSide
from cluster.emulator.load.live import Shape
from cluster.emulator.status.knobs import LOAD_WINDOW_S, Knobs
from cluster.emulator.status.significance import Spread, spread_of

NODES: Final = (3, 5, 7)
ROUNDS: Final = 5
SWEEP_S_MAX: Final = 60


def _bench(scratch: Path, case: Case, nodes: int) -> Spread | None:
    """Only one cluster runs, as in a sweep. The heartbeats of idle ones would take a share of the cores."""
    with OurSide(nodes, scratch / f"bench-{nodes}") as side:
        side.fill(case)
        return spread_of(side.measure(case, LOAD_WINDOW_S).ops_per_s for _ in range(ROUNDS))


def main(writers: int = 4, value_bytes: int = 1024) -> int:
    """Print both curves in writes per second, and return the exit code."""
    keys = Shape.of(Knobs(load=True, writers=writers, value_bytes=value_bytes)).keys
    with tempfile.TemporaryDirectory() as scratch:
        with launched(Path(scratch) / "swept", NODES[0]) as cluster:
            cluster.tune(writers=writers, value_bytes=value_bytes, client_batching=True)
            began = time.monotonic()
            sweep = cluster.sweep("nodes", NODES)
            seconds = time.monotonic() - began
        benched = [_bench(Path(scratch), Case(value_bytes, writers, keys), n) for n in NODES]
    print(f"the sweep took {seconds:.0f} s; {sweep.machine}")
    holds = seconds < SWEEP_S_MAX
    for (nodes, swept, _), bench in zip(sweep.curve(), benched, strict=True):
        assert swept is not None
        assert bench is not None
        overlaps = swept.low <= bench.high and bench.low <= swept.high
        holds &= overlaps
        both = (f"{x.median:,.0f} ({x.low:,.0f} to {x.high:,.0f})" for x in (swept, bench))
        print(f"{nodes} nodes: sweep", ", bench ".join(both), "agree" if overlaps else "DIFFER")
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
