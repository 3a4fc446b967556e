"""What a run needs if its nodes are a user's program: its settings, its clients and its further checks."""
