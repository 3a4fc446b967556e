"""The interface of a kind of node, and the loader of kinds. The kinds themselves are in `cluster.testing.kinds`."""
