"""What must hold while a simulation runs: invariants, the oracle, and coverage."""
