"""Loads whose writes are checked: the demo's, and the history of `raftdeck load`."""
