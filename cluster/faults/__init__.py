"""The table of faults and other actions on a cluster, their options, and their Python methods."""
