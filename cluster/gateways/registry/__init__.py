"""Confluent's REST API for `cluster.dlog.schemas` (docs/reference/services.md). `server` speaks HTTP for `api`."""
