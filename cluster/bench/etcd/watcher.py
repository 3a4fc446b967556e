"""The part `watcher`: what `--power-loss` costs a real etcd. Both sides go around the proxies."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from cluster.bench.etcd.puts import compare_puts
from cluster.bench.harness import Results, Say
from cluster.bench.peers.speed import EtcdSide
from cluster.bench.report import judge
from cluster.external.tracer.support import refusal

_RATIO: Final = "watched_vs_unwatched"
_GOAL: Final = 0.6


def measure_watcher(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Measure both sides by turns. On a system without the tracer, the ratio is not measured."""
    if why := refusal():
        say(f"watcher: {why}")
        return Results([], [judge(_RATIO, None, _GOAL)])
    with (
        EtcdSide(directory / "unwatched") as unwatched,
        EtcdSide(directory / "watched", power_loss=True) as watched,
    ):
        sides = {"unwatched": unwatched, "watched": watched}
        rows, share = compare_puts("watcher", sides, rounds, seconds, say)
    return Results(rows, [judge(_RATIO, share, _GOAL)])
