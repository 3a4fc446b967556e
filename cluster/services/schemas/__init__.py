"""The schemas of a log's records: their versions, and Avro's rules."""
