"""The parts `packets` and `watcher`: what a way to inject faults costs a real etcd.

On a system without namespaces, or without the tracer, the ratio is not measured.
"""

from pathlib import Path

from cluster.bench.etcd.puts import compare_puts
from cluster.bench.harness import Results, Say
from cluster.bench.peers.speed import EtcdSide
from cluster.bench.report import judge
from cluster.external.switch.support import refusal as switch_refusal
from cluster.external.tracer.support import refusal as tracer_refusal


def measure_packets(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Compare `--network packets` with the proxies, by turns."""
    ratio, goal = "packets_vs_proxied", 0.8
    if why := switch_refusal():
        say(f"packets: {why}")
        return Results([], [judge(ratio, None, goal)])
    with (
        EtcdSide(directory / "proxied", proxies=True) as proxied,
        EtcdSide(directory / "packets", proxies=True, network="packets") as packets,
    ):
        sides = {"proxied": proxied, "packets": packets}
        rows, share = compare_puts("packets", sides, rounds, seconds, say)
    return Results(rows, [judge(ratio, share, goal)])


def measure_watcher(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Compare a cluster with and without `--power-loss`, by turns. Both go around the proxies."""
    ratio, goal = "watched_vs_unwatched", 0.6
    if why := tracer_refusal():
        say(f"watcher: {why}")
        return Results([], [judge(ratio, None, goal)])
    with (
        EtcdSide(directory / "unwatched") as unwatched,
        EtcdSide(directory / "watched", power_loss=True) as watched,
    ):
        sides = {"unwatched": unwatched, "watched": watched}
        rows, share = compare_puts("watcher", sides, rounds, seconds, say)
    return Results(rows, [judge(ratio, share, goal)])
