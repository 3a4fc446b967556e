"""The page of logs, for raftdeck's distributed log and for a real Kafka."""
