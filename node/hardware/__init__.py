"""The emulated machines of a cluster: what they are, and how people write them. `wal.common.devices` is the model."""
