"""What runs on a cluster: etcd's and Kafka's APIs, the schema registry, Flight, metrics, backups and SQL."""
