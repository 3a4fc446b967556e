"""etcd's users, roles and tokens. They guard the etcd gateways only (ADR 33)."""
