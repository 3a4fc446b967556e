"""`raftdeck demo`: writes real data to a real cluster while faults strike, then reads everything back.

`writer` writes the input and remembers what was acknowledged. `tour` causes the faults. `conduct` joins them
in a `cluster.chaos.run.Run`, `judges` compares the replicas with the answers, and `report` presents the result.
"""
