"""The commands for settings, completion, diagnosis and bug reports."""
