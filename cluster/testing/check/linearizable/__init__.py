"""Linearizability: is there one order of all operations that explains every answer?

`methods` chooses how to decide it: by the committed order (`witness`), by `zones`, or by search
(`wgl`). `models` define the data types. `picture` draws a failure.
"""
