"""The commands for distributed logs and SQL."""
