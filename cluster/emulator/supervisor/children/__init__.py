"""Starts, signals and reaps the child processes of a supervisor."""
