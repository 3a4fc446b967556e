"""The run directory, the data directory, and the output files of commands."""
