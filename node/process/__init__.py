"""One node as a process: its start, its main loop, and the admin commands."""
