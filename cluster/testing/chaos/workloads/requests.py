"""The requests to raftdeck's own nodes, besides `Range` and those of `node.kv.model`. They raise `ClientError`."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from node.kv.commands import Operation


class Get(NamedTuple):
    """Read a key. The reply is a `GetResult`."""

    key: bytes


class Put(NamedTuple):
    """Set a key. The reply is an `Outcome`."""

    key: bytes
    value: bytes


class Batch(NamedTuple):
    """Apply all operations, or none. The reply is an `Outcome`."""

    operations: Sequence[Operation]


class Acquire(NamedTuple):
    """Wait for a lock. The reply is a `Held`, or TimeoutError."""

    name: bytes
    lease: int
    wait_s: float


class CreateLog(NamedTuple):
    """Create the distributed log that the next three requests use."""

    name: str
    partitions: int


class Append(NamedTuple):
    """Append a record. The reply is its partition and its offset."""

    key: bytes
    value: bytes


class Poll(NamedTuple):
    """Get the next records of the only consumer: partition, offset, epoch, key and value of each."""


class ReadLog(NamedTuple):
    """Get all records, in the same form."""


class OpenPercolator(NamedTuple):
    """Prepare for the next three requests."""


class Begin(NamedTuple):
    """Begin a transaction. The client's previous one is dropped, unless it has committed."""


class ReadSnapshot(NamedTuple):
    """Read a key in the client's transaction. The reply is its value, or None."""

    key: bytes


class Commit(NamedTuple):
    """Commit the client's transaction with these values."""

    values: Mapping[bytes, bytes]
