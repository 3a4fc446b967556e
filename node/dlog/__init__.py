"""The distributed log inside of a node (docs/dlog.md).

Read `records`, `epochs`, `sequencer`, `storage` and `recovery` first. `service` connects them with Raft.
"""
