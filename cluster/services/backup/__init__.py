"""Backups of a cluster, and new clusters that are made from a backup or from what is left of a lost one."""
