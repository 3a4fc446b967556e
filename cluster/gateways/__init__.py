"""The processes that speak other systems' protocols: etcd, Kafka and Prometheus."""
