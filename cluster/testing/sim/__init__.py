"""The simulator: a whole cluster in one thread, on virtual time, from one seed.

Theory of operation
-------------------
`world` builds a cluster from the code that real processes run: `node.assembly.assemble`, the turn loop,
`WalStore`, the `wal` package and `cluster.client.core`. Only the interfaces of `node.ports` are simulated:

* `heap`: a queue of events is the clock.
* `network`: links lose, delay, duplicate and reorder messages.
* `disk`: a power cut deletes everything that was not synced.

After each turn of a node, `invariants` checks what changed. At the end, `oracle` and `judges` check the
answers that the clients got. Every random decision is a hash of (seed, stream, counter). So a seed always
replays the same run, and removing one fault does not change the others.
"""
