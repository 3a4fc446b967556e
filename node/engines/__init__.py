"""Storage engines: ordered maps that hold the state of the replicated map (docs/engines.md)."""
