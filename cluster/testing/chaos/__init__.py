"""The packages that a test passes through: `scenario`, `plan`, `play`, `evidence`, `judge` and `report`.

Begin with docs/how-to/chaos.md. `runner` takes a test through all of them, and `command` does so for a user's command.
The clients send one of the `workloads`. What differs between kinds of node is in their `profiles`.
"""
