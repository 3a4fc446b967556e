"""The records of a node's messages, and of its sampled writes."""
