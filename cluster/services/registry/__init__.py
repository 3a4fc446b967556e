"""Confluent's REST API for `cluster.services.schemas.subjects` (docs/reference/services.md). `server` speaks HTTP for `api`."""
