"""What the gateways for etcd and Kafka share: one port for each node, open while that node lives."""
