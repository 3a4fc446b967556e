"""The processes that speak other systems' protocols: etcd, Kafka and Prometheus.

A gateway's main thread accepts connections, applies `client` faults and answers etcd's calls. Kafka's requests run in threads.
"""
