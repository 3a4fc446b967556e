"""`bench smr-vs-wal`: the throughput paper (docs/sources.md), measured."""
