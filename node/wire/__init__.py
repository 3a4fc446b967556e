"""The bytes between nodes, and between a client and a node."""
