"""A user's client (`--client`) as the transport between the workloads of messages and a real server.

* `program`: finds and checks the client before a cluster starts; `calls`: what each workload asks of it
* `runner`: turns a Python class into a program that speaks JSON lines
* `process`, `connection`, `transport`: one process, one client that outlives its processes, and all clients of a run
* `scenarios`, `inspector`, `judges`: a test with a client
* `load`, `ledgers`: the knob `load` with a client
"""
