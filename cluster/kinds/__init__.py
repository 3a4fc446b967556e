"""The kinds of node. Each folder is one kind, and `cluster.system.kinds` has their interface."""
