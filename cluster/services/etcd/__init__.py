"""etcd's API (docs/how-to/etcd.md). `gateway` forks the ports, and `server` puts one together."""
