"""The reads of a whole cluster. Nodes count those of users, and the cluster's own load counts its own."""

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
    """Return the figures of the cluster's own load, if it reads."""
    return frame.load if frame.knobs and frame.knobs.load and frame.knobs.has_reads else None


def reads_of(frame: ClusterFrame) -> Reads:
    """Add up all clients. The latency is the load's if it reads, or else that of the slowest node.

    The sum is unknown if a late node may contribute to it.
    """
    reads = _reported_reads(frame)
    late = [frame.node(node).rates for node in frame.late()]
    if late and (not reads.reads_per_s or any(x and x.reads_per_s for x in late)):
        return reads._replace(reads_per_s=None) if reading_load(frame) else Reads()
    return reads


def _reported_reads(frame: ClusterFrame) -> Reads:
    counted = [
        (part.rates.reads_per_s, part.snapshot.traffic)
        for part in frame.nodes
        if part.fresh and part.snapshot and part.rates and part.rates.reads_per_s is not None
    ]
    total = sum(rate for rate, _ in counted)
    if load := reading_load(frame):
        return Reads(total + load.reads_per_s, load.read_p50_ms, load.read_p99_ms, load.stale_per_s)
    return Reads(
        total if counted else None,
        max((traffic.read_p50_ns / 1e6 for rate, traffic in counted if rate), default=None),
        max((traffic.read_p99_ns / 1e6 for rate, traffic in counted if rate), default=None),
    )


def _ms(value: float) -> str:
    """Round as for writes. A read can also take less than 0.1 ms."""
    return f"{value:.{2 if value < 1 else 1 if value < 99.95 else 0}f}"


def read_lines(frame: ClusterFrame) -> list[str]:
    """Return the line of `status` about reads, if there are any."""
    now = reads_of(frame)
    load = reading_load(frame)
    if not now.reads_per_s:
        return []
    line = f"reads: {now.reads_per_s:,.0f}/s"
    if now.read_p50_ms is not None:
        line += f"; at the {'client' if load else 'node'}, median {_ms(now.read_p50_ms)} ms, p99 {_ms(now.read_p99_ms or 0)} ms"
    return [
        f"{line}; {load.stale:,} of the load's {load.reads:,} answers were stale" if load else line
    ]
