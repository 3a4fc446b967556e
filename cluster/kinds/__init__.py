"""The kinds of node besides raftdeck's own. Each folder is one kind, and `cluster.emulator.kind` has their interface."""
