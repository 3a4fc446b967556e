"""The test profile of each kind of node: its transport, checkers, inspector and scenarios."""
