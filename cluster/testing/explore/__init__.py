"""`explore`: repeats a test of an etcd or Kafka client once for each fault at each of its requests."""
