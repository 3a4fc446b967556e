"""Checks that are made for one data type: `queue`, `set`, `counter`, `bank` and `list_append`."""
