"""Append a record, read it back after reopening the log, and drop it when it is no longer needed."""

from raftdeck import open_wal

with open_wal("orders") as log:
    last = log.append(b"pizza")

with open_wal("orders") as log:
    print([record for _, record in log.replay()])  # [b'pizza']
    log.trim(last)
