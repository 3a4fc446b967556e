"""The TCP proxy that applies faults to connections. Gateways and the hosts of real servers share it."""
