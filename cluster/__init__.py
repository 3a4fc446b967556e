"""Everything about many nodes. Each layer imports only from those below it (see the contracts in pyproject.toml).

bench, operate       benchmarks and claims; diagnosis and stored clusters
services, testing    what runs on a cluster, such as etcd's and Kafka's APIs; what tests a system
kinds                a user's program or a real server as a node, with the wrapper that runs it
emulator             starts, breaks and observes nodes
client, external     the clients of the map and of the logs; what surrounds other people's programs
common, plugins      errors, text and files; the few higher modules that the emulator loads by name
"""
