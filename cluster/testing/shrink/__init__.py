"""Turns a failed test into a bug report: `search` makes it small, and `folder` makes it portable."""
