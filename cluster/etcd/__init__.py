"""etcd on the deck (docs/etcd.md). `store` is its model for Python, and `gateway` serves its gRPC API."""
