"""`raftdeck demo`: writes real data to a real cluster while faults strike, then reads everything back.

`writer` writes the input and remembers what was acknowledged. `tour` causes the faults. `collect` follows the
frames, `verify` reads everything back, and `report` presents the result.
"""
