"""The commands that start, show, use and stop a cluster."""
