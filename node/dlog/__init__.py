"""The distributed log inside of a node (docs/explanation/dlog.md).

Read `records`, `epochs`, `sequencer`, `storage` and `recovery` first. `service` connects them with Raft.
"""
