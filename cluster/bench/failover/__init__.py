"""`bench failover`: the time from the loss of a leader to the next acknowledged write."""
