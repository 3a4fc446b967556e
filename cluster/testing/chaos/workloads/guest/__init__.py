"""The workloads for a user's program, one in each file. They have Maelstrom's requests."""
