"""The TCP proxy that applies faults to connections. Ports and the hosts of real servers share it."""
