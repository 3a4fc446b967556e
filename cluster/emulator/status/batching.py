"""Where a batch forms: in the client, at the leader, or in the log's group commit. Pure."""

from typing import NamedTuple

from cluster.emulator.status.frames import ClusterFrame


class Batching(NamedTuple):
    """Three factors, whose product is a node's entries per fsync."""

    writes_per_request: float
    requests_per_batch: float
    """Below 1 if the sync policy makes the leader cut requests."""
    batches_per_fsync: float


def batching_of(frame: ClusterFrame, node: int) -> Batching | None:
    """Return how writes were batched on their way to a node's fsyncs in the last second.

    None if no write passes through Raft, or if the node also syncs records of a distributed log. The first two factors
    are sums over all leaders. They hold for every node, because every log stores the same batches.
    """
    rates = {
        node_frame.node: node_frame.rates
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.rates
    }
    node_rates = rates.get(node)
    writes = sum(node_rates.acks_per_s for node_rates in rates.values())
    requests = sum(node_rates.requests_per_s for node_rates in rates.values())
    batches = sum(node_rates.batches_per_s for node_rates in rates.values())
    if not (node_rates and node_rates.entries_per_fsync and writes and requests and batches):
        return None
    if node_rates.dlog_fsyncs_per_s:
        return None
    # A write is one entry, so entries per fsync, divided by writes per batch, gives batches per fsync.
    return Batching(
        writes / requests, requests / batches, node_rates.entries_per_fsync * batches / writes
    )
