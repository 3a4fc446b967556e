"""The status of a node, with every field set."""

from node.status.disk import DiskSnapshot
from node.status.metrics import (
    CompressionSnapshot,
    GroupSnapshot,
    LaneSnapshot,
    LinkSnapshot,
    NodeSnapshot,
    PeerSnapshot,
    TrafficSnapshot,
    WalSnapshot,
    WritesSnapshot,
)

SNAPSHOT = NodeSnapshot(
    node=1,
    incarnation=77,
    pid=4711,
    uptime_ns=10**9,
    groups=(
        GroupSnapshot(
            0,
            "leader",
            3,
            1,
            1,
            20,
            19,
            18,
            20,
            2,
            peers=(PeerSnapshot(2, 19, 21, "replicate"),),
            votes=(1, 2),
        ),
    ),
    wal=WalSnapshot(fsyncs=4, entries=100, bytes_written=4096, fsync_p50_ns=100_000),
    traffic=TrafficSnapshot(lanes=(LaneSnapshot("data", 1, 2, 3, 4),), dropped=5, acks=6),
    loop_lag_p99_ns=9,
    links=(LinkSnapshot(2, 10, 20),),
    compression=CompressionSnapshot("zstd", 1, 2, 300, 100, 5, 6),
    writes=WritesSnapshot(6, 600, 200_000, 900_000, 8192),
    disk=DiskSnapshot(fsyncs=7, bytes_written=700, unsynced_bytes=70),
)
