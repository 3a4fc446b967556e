"""Kafka's API on the distributed log (docs/how-to/kafka.md). It needs the extra `kafka`.

`gateway` has the sockets, and `wire` the bytes. The requests are answered in `records` (Produce, Fetch),
`topics` (Metadata), `groups` and `transactions`. Only the members of consumer groups are in the gateway's
memory; all else is in the cluster.
"""
