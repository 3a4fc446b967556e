"""etcd's users, roles and tokens. They guard the etcd ports only (ADR 33)."""
