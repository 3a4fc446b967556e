"""One turn of all Raft groups of a node, without sockets. A process and the simulator both run it."""
