"""Faults, scenarios, workloads and reports of `raftdeck test`.

Begin with docs/how-to/chaos.md. `scenario` reads a file, `player` plays its steps, and `run` runs a whole test.
"""
