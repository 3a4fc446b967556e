"""etcd's API (docs/how-to/etcd.md). `gateway` runs one gateway, and `server` puts it together."""
