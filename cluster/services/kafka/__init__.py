"""Kafka's API on the distributed log (docs/how-to/kafka.md). It needs the extra `kafka`.

`server` has the sockets, `wire` the bytes, and `requests` the table that says which module answers each request.

    cluster         metadata, brokers, placement, leaders
    topics          topics, topic_requests, config_requests, configs
    Produce         records, batches
    Fetch           fetch, cursor, encoding, offsets
    groups          groups, commits, coordinator, membership, shortcuts
    transactions    transactions, producers

`audit` logs errors that Kafka would not give. `interception` records the requests, and applies their faults.
`fencing` shuts out deposed coordinators, and `faults` builds the responses of `client fail`. Only running rebalances
and the heartbeats of members are in a gateway's memory alone; all else is in the cluster.
"""
