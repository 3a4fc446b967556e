"""What one call, one client and all clients may take from the Flight port. A client is one connection."""

from typing import Final, NamedTuple

from node.limits import KIB, MIB


class Capacity(NamedTuple):
    """How many of something may be open at once."""

    name: str
    per_client: int
    total: int


REQUEST_BYTES_MAX: Final = 64 * KIB
"""A request is a ticket or a descriptor, so this limits the text of a query."""
ROW_BYTES_MAX: Final = 128 * MIB
"""A message has at least one row, and the server holds one message of each stream."""
READS: Final = Capacity("reads of logs", 64, 128)
"""Each has a thread and one step of a log."""
QUERIES: Final = Capacity("queries", 4, 16)
"""Each has a process, with the tails of its logs in memory."""
QUEUED_S_MAX: Final = 30.0
"""After this wait a call is refused, because its own client may hold the others open."""
UNREAD_S_MAX: Final = 5.0
"""A stream that was not read for this time may lose its place, but only if the port is full."""
QUERY_S_MAX: Final = 300.0
"""The time in which a query waits for its client to read does not count."""
QUERY_MEMORY_SHARE: Final = 0.25
"""Of the machine's memory. All queries together may have twice as much."""
