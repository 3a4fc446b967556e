"""Collects the status and the messages of the nodes, and publishes them as frames."""
