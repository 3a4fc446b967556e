"""Faults, scenarios, workloads and reports of `raftdeck test`. Begin with docs/how-to/chaos.md, then `run`."""
