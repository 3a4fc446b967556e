"""Arrow Flight for logs and queries (docs/reference/services.md).

`server` sends the `reads` of logs and the results of `queries` in the format of `wire`. `admission` shares it among its
clients. Each query has a process of its own, which `forker` starts and which runs `worker`.
"""
