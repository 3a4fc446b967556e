"""Load for a cluster: what is written, how fast, its history, and a probe of availability."""
