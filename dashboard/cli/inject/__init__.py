"""The commands that cause faults and change members."""
