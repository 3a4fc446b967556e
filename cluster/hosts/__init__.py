"""Nodes and simulator seeds on other hosts, through Ray (docs/hosts.md). Only this room imports Ray."""
