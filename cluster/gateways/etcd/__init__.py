"""etcd on the deck (docs/how-to/etcd.md). `store` is its model for Python, and `gateway` serves its gRPC API."""
