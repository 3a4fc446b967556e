"""The interface of a kind of node, and the loader of kinds. The kinds are `cluster.emulator.built_in` and `cluster.kinds`."""
