"""Plays a test on a cluster, and gathers its evidence."""
