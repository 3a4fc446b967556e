"""The process that starts the nodes of a cluster, watches them, and publishes what it sees.

The main thread watches the processes, answers commands and publishes frames; with `--kafka`, it also acts as
Kafka's controller. The recorder has its own thread, so that a hanging disk delays nothing else. So has each remote
node, for its calls through Ray. Another thread refuses new connections before file descriptors run out.

A request names the supervisor that it is meant for, and the time at which its sender gives up. Another supervisor, or
one that reads it later, refuses it. Nodes treat the supervisor's requests in the same way.
"""
