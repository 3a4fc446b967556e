"""The laboratory: the knobs, and the effect of each change."""
