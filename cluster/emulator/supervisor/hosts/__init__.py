"""Nodes and simulator seeds on other hosts, through Ray (docs/how-to/hosts.md). Only this package imports Ray."""
