"""The workloads that only a user's client of a real server can carry. Their `workload.api` is "client"."""
