"""The liveness phase: a core of the cluster must serve while all other nodes keep their faults."""
