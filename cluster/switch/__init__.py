"""The packet switch: a network namespace for each real server, and one process through which all packets pass."""
