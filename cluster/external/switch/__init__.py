"""The packet switch: a network namespace for each real server, and one process through which all packets pass.

It is a child of the supervisor. It applies `rules.json` with the same code as raftdeck's own nodes, and counts in shared memory.
"""
