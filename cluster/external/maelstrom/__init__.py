"""Runs a user's program as a node. The program is a *guest*, and the process around it is its *host*."""
