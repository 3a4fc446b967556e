"""The benches of the write-ahead log, of CWal and of compression."""
