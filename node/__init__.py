"""One process of the cluster. A write passes through these packages, in this order.

    transport/    ZeroMQ, pacing and link faults
    wire/         decodes the request, and encodes the batch
    runtime/      one turn of all groups: forms batches, and drives the others
    raft/         the Raft core; `policy/` decides when a leader hands over
    storage/      the log and the snapshots, on top of the package `wal`
    kv/           the state machine with etcd's data model; `engines/` stores its keys

Around them:

    process/      the start, the main loop and the admin commands; `config` declares the settings
    assembly      creates the groups from the interfaces in `ports`, in a process and in the simulator
    dlog/         sequencers and storage of the distributed log
    status/       metrics; `tracing/` records messages and sampled writes
    faults/       the node's own faults; `hardware/` describes emulated machines
    system/       the calls for processes and sockets that differ between operating systems
"""
