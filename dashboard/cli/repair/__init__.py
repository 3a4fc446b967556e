"""The commands that back up, inspect and repair stored data."""
