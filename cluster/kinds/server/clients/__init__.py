"""Finds and starts a user's client (`--client`). Its use in tests is in `cluster.testing.kinds.server.clients`.

* `program`: finds and checks the client before a cluster starts
* `runner`: turns a Python class into a program that speaks JSON lines
* `process`: one process of a client
"""
