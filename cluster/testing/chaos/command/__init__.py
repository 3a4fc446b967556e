"""`raftdeck run`: a `Run` whose clients are a user's command."""
