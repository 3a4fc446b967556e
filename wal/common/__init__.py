"""Code that is not about the log. It is here because every package may import `wal`."""
