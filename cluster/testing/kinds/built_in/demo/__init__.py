"""`raftdeck demo`: a scenario with captions, which writes real data and then reads everything back.

`tour.toml` is the scenario. `conduct` plays it in a `Run`, and the judge and the report are those of every
scenario. The demo adds a player that waits for a person (`tour`), a load that is too large for a history
(`cluster.testing.load.demo` and `waves`), the `inspector` that reads this load back, and a `summary` for the terminal.
"""
