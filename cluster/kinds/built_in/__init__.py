"""What a run needs if its nodes are raftdeck's own: the transport of its clients, and its further checks."""
