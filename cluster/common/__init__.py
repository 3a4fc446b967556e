"""What every part needs from the operating system: paths, exit codes, processes and users' text."""
