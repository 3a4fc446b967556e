"""The script format, the built-in scenarios and stages, and the nemesis."""
