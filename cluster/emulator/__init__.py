"""The emulator: starts, breaks and observes the nodes of a cluster."""
