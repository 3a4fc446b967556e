"""The first screen, with its tiles, its table and its chart of writes."""
