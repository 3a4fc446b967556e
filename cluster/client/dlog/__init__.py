"""Clients and tools of the distributed log (docs/explanation/dlog.md).

`router`, `writer` and `reader` do no I/O, so the simulator runs them too. `session` gives them a thread and
sockets. Programs use `Admin`, `Producer` and `Consumer`, which `cluster` exports.
"""
