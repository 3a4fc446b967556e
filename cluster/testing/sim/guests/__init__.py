"""Runs a user's program in the simulator: real processes, in lockstep, on virtual time."""
