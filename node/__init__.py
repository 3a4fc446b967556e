"""One process of the cluster: the Raft core (`node/raft`) and everything around it.

`main` starts the process. `process` is its main loop. `multiraft` runs one turn of all groups, and
`runtime` is one group. `config` declares the settings of a node.

    raft/, policy/    the Raft core; when a leader hands over, and how far a node lags
    kv/, engines/     the state machine with etcd's data model, and its storage engines
    dlog/             sequencers and storage of the distributed log
    guest/            the wrapper of a user's program
    storage/          the log and the snapshots, as Raft uses them
    lanes/, status/   sockets, link faults and the ring of messages; metrics
    disk/             the watcher that gives any program power cuts and other disk faults
    hardware/         the description of emulated machines; their pure model is in `wal/common/`
    system/           the calls for processes and sockets that differ between operating systems
"""
