"""The simulated world: nodes, network, disks, clients, and the faults of a seed."""
