"""Faults, scenarios, workloads and reports of `raftdeck test`. Begin with docs/chaos.md, then `run`."""
