"""What a run leaves on disk, and pure questions about it."""
