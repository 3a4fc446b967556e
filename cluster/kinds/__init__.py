"""The kinds of node. `protocol` is their interface, `names` loads them, and each folder is one kind."""
