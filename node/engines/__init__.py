"""Storage engines: ordered maps that hold the state of the replicated map (docs/explanation/engines.md)."""
