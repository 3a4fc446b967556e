"""`bench replication`: throughput and latency, beside the bare pipe."""
