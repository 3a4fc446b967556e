"""The working directory of a user's program: its scripts, its private copy and its outputs."""
