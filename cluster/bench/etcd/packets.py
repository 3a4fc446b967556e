"""The part `packets`: what `--network packets` costs a real etcd, compared with the proxies."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from cluster.bench.etcd.puts import compare_puts
from cluster.bench.harness import Results, Say
from cluster.bench.peers.speed import EtcdSide
from cluster.bench.report import judge
from cluster.external.switch.support import refusal

_RATIO: Final = "packets_vs_proxied"
_GOAL: Final = 0.8


def measure_packets(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Measure both sides by turns. On a system without namespaces, the ratio is not measured."""
    if why := refusal():
        say(f"packets: {why}")
        return Results([], [judge(_RATIO, None, _GOAL)])
    with (
        EtcdSide(directory / "proxied", proxies=True) as proxied,
        EtcdSide(directory / "packets", proxies=True, network="packets") as packets,
    ):
        sides = {"proxied": proxied, "packets": packets}
        rows, share = compare_puts("packets", sides, rounds, seconds, say)
    return Results(rows, [judge(_RATIO, share, _GOAL)])
