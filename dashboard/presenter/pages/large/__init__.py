"""The large view, with its logs and its messages."""
