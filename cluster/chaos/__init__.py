"""Faults, scenarios, workloads and reports of `raftdeck test`.

Begin with docs/how-to/chaos.md. `scenario` reads a file, `player` plays its steps, and `run` runs a whole test.
`scheduler` paces the clients of one of the `workloads`. `profiles` chooses between `built_in` and `guests`.
"""
