"""A user's client (`cluster.kinds.server.clients`) as the transport between the workloads of messages and a real server.

* `calls`: what each workload asks of the client
* `connection`, `transport`: one client that outlives its processes, and all clients of a run
* `scenarios`, `inspector`, `judges`: a test with a client
* `load`, `ledgers`: the knob `load` with a client
"""
