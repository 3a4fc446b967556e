"""The client library: `api` has the classes `Client` and `AsyncClient`.

`route` finds the leader of a group. `pipeline` sends the requests of a group and retries them. `core`
combines the pipelines of all groups, without I/O. `engine` runs the core in a thread, with sockets.
`etcd` is a separate, small client of etcd's JSON gateway.
"""
