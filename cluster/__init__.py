"""Everything about many nodes: launching, faults, simulation, checking and measuring.

Each layer imports only from those below it. The import contracts in pyproject.toml enforce this.

    search                           many short runs that look for unknown bugs
    bench, shrink                    benchmarks and claims; a bug report from a failed test
    gateways, sim                    etcd's and Kafka's APIs, the registry, Flight and the exporter; the simulator
    deck, operate                    the pytest fixture; backups, stored clusters and diagnosis
    crash, kinds                     crash tests; one folder for each kind of node
    analytics, chaos                 the archiver and SQL; tests under faults
    local                            `LocalCluster`, which starts, finds and controls a cluster
    load, supervisor                 the load generator; the process that owns the nodes and their faults
    check, proxy, switch             checkers of histories; the TCP proxy; the packet switch
    dlog, faults, knobs, recording   clients of logs; the tables of faults and of live settings; recordings
    client, view, spec               the key-value client; frames and records of messages; a cluster's settings
    system                           the interface of a kind; paths, errors, exit codes and users' text
"""
