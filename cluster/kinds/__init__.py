"""The kinds of node: `protocol` is the interface, and each other folder is one kind."""
