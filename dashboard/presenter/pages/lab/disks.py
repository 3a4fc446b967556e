"""What each node writes to its disk under a load of records, and which nodes are the sequencers.

A load of records appends to a distributed log. A sequencer is the node that orders the records of a partition.
"""

from collections import Counter

from cluster.common.text.plurals import counted
from cluster.emulator.knobs.records import LOG
from cluster.emulator.status import dlog
from cluster.emulator.status.figures import log_bytes_per_s, megabytes
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.parts.bars import meter
from dashboard.presenter.text import Row, box
from dashboard.presenter.view import Measured, Size, View


def shows_disks(frame: ClusterFrame, view: View) -> bool:
    """Tell whether the disks take the place of the chart: the load writes records, and the user has chosen no metric."""
    return view.lab.figure is None and frame.knobs is not None and frame.knobs.writes_records


def sequencers(frame: ClusterFrame) -> Counter[int]:
    """Count the open partitions of the load's log by their sequencer; 0 stands for none."""
    partitions = (row for row in dlog.partitions(frame) if row.log == LOG)
    return Counter(row.sequencer for row in partitions if row.phase != "ended")


def disk_rows(frame: ClusterFrame, size: Size, measured: Measured | None = None) -> tuple[Row, ...]:
    """Draw each node's MB/s as a bar, in a box of exactly `size`. If not all nodes fit, sequencers are preferred.

    The rates that a lesson has `measured` replace the present ones, so that the bars agree with its caption.
    """
    partitions_led = sequencers(frame)
    rows = list[Row]()
    rates = {node_frame.node: log_bytes_per_s(node_frame) for node_frame in frame.nodes}
    if measured:
        rates |= {node: rate for node, rate in measured.disks if node in rates}
    rate_max = max(filter(None, rates.values()), default=1)
    sequencers_first = sorted(rates, key=lambda node: not partitions_led[node])
    shown = sorted(sequencers_first[: max(0, size.inner_height)])
    for node in shown:
        role = "sequencer" if partitions_led[node] else ""
        if partitions_led[node] > 1:
            role += f" ×{partitions_led[node]}"
        # Rounding leaves no bar for a node that writes only the checkpoints of Raft.
        share = round((rates[node] or 0) / rate_max, 2)
        rows.append(
            (
                (f" {frame.names(node):<4}", "text"),
                (f"{role:<14}", "leader"),
                # The name, the role, the rate and the borders take 29 cells with a margin.
                *meter(share, max(1, size.width - 29), "bar"),
                (f"{megabytes(rates[node]):>7}", "strong"),
            )
        )
    note = counted(partitions_led.total(), "partition") if partitions_led else ""
    more = f" {len(shown)} of {len(rates)}" if len(shown) < len(rates) else ""
    return box([("Disks", "title"), (f"{more} in MB/s", "dim")], rows, *size, note)
