"""The read rate and latency of a whole cluster.

The *load* is the cluster's built-in load generator. It counts its own reads, and the nodes count those of other clients.
"""

from typing import NamedTuple

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import LoadFigures


class Reads(NamedTuple):
    """The fields of `cluster.emulator.status.figures.Figures` about reads. None is unknown."""

    reads_per_s: float | None = None
    read_p50_ms: float | None = None
    read_p99_ms: float | None = None
    stale_per_s: float | None = None


def reading_load(frame: ClusterFrame) -> LoadFigures | None:
    """Return the metrics of the cluster's own load, if it reads."""
    return frame.load if frame.knobs and frame.knobs.load and frame.knobs.has_reads else None


def reads_of(frame: ClusterFrame) -> Reads:
    """Return the reads of all clients. The latency is the load's if it reads, or else that of the slowest node.

    The rate is unknown if a node's status is late, and that node was serving reads or no other reads are reported.
    """
    reads = _reported_reads(frame)
    late_rates = [frame.node(node).rates for node in frame.late()]
    if late_rates and (
        not reads.reads_per_s
        or any(node_rates and node_rates.reads_per_s for node_rates in late_rates)
    ):
        # The load measures its latency itself, so that stays known.
        return reads._replace(reads_per_s=None) if reading_load(frame) else Reads()
    return reads


def _reported_reads(frame: ClusterFrame) -> Reads:
    """Add up the reads, as reported by the cluster's own load and by each node with a fresh status."""
    per_node = [
        (node_frame.rates.reads_per_s, node_frame.snapshot.traffic)
        for node_frame in frame.nodes
        if node_frame.fresh
        and node_frame.snapshot
        and node_frame.rates
        and node_frame.rates.reads_per_s is not None
    ]
    total = sum(rate for rate, _ in per_node)
    if load := reading_load(frame):
        return Reads(total + load.reads_per_s, load.read_p50_ms, load.read_p99_ms, load.stale_per_s)
    return Reads(
        total if per_node else None,
        max((traffic.read_p50_ns / 1e6 for rate, traffic in per_node if rate), default=None),
        max((traffic.read_p99_ns / 1e6 for rate, traffic in per_node if rate), default=None),
    )


def _ms(value: float) -> str:
    """Format a latency in ms: two decimals below 1, one below 100, and else none. A read can take less than 0.1 ms."""
    if value < 1:
        return f"{value:.2f}"
    return f"{value:.1f}" if value < 99.95 else f"{value:.0f}"


def read_lines(frame: ClusterFrame) -> list[str]:
    """Return the line that `raftdeck status` prints about reads, in a list that is empty if nobody reads."""
    reads = reads_of(frame)
    load = reading_load(frame)
    if not reads.reads_per_s:
        return []
    line = f"reads: {reads.reads_per_s:,.0f}/s"
    if reads.read_p50_ms is not None:
        where = "client" if load else "node"
        line += f"; at the {where}, median {_ms(reads.read_p50_ms)} ms, p99 {_ms(reads.read_p99_ms or 0)} ms"
    if load:
        line += f"; {load.stale:,} of the load's {load.reads:,} answers were stale"
    return [line]
