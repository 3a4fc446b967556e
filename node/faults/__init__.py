"""The faults that a node injects into its own disk, links and clock."""
