"""The commands for lessons, messages and recordings."""
