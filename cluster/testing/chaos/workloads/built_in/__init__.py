"""The workloads for raftdeck's own nodes, one in each file."""
