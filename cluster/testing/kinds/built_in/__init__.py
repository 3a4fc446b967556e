"""How tests use raftdeck's own nodes: the clients' transport, the checks, the shared cluster and the demo."""
