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
    """Return the factors of the last second; None without writes through Raft, or beside a distributed log's records.

    The leaders count the first two, which hold for all nodes, because every log stores the same batches.
    """
    rates = {part.node: part.rates for part in frame.nodes if part.fresh and part.rates}
    own = rates.get(node)
    writes = sum(x.acks_per_s for x in rates.values())
    requests = sum(x.requests_per_s for x in rates.values())
    batches = sum(x.batches_per_s for x in rates.values())
    if not (own and own.entries_per_fsync and writes and requests and batches):
        return None
    if own.dlog_fsyncs_per_s:
        return None
    return Batching(writes / requests, requests / batches, own.entries_per_fsync * batches / writes)
