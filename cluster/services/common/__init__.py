"""What the processes of all services share.

A gateway's main thread accepts connections, applies `client` faults and answers etcd's calls. Kafka's requests run in threads.
"""
