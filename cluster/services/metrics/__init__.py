"""Metrics for Prometheus: `families` makes them from a frame, and `exporter` serves them."""
