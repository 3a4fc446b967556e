"""The kinds of node. Each folder is one kind, and `cluster.emulator.kind` has their interface."""
