"""`bench smr-vs-wal`: the throughput paper (docs/reference/sources.md), measured."""
