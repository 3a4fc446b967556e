"""DurableKV: a small key-value store on `open_wal`, as in the BookKeeper workshop.

It has a dictionary in memory and a log of all changes. The store first logs a write and makes it
durable; only then is it visible and acknowledged. Opening the store replays the log. When the log
is much larger than the dictionary, the store logs the whole dictionary again and trims the old
records. A crash during this is harmless, because every replay gives the same store.

    from raftdeck import OsFilesystem
    with DurableKV(OsFilesystem(), "./store") as store:
        store.put(b"greeting", b"hello")        # durable when it returns
        store.put_many({b"a": b"1", b"b": b"2"})  # all or none, one sync

From the command line:

    python durable_kv.py put ./store greeting hello
    python durable_kv.py get ./store greeting
    python durable_kv.py write ./store        # until it is killed; prints acknowledged numbers
    python durable_kv.py check ./store 1234   # are all keys up to 1234 there?

A record is: u8 operation (1 put, 2 delete) · u32 key length · key · value. All operations of one
call are one append, so a crash keeps all or none of them.
"""

import sys
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from itertools import islice
from struct import Struct
from typing import Final

import click

from wal import (
    Filesystem,
    Log,
    LogIdentity,
    OsFilesystem,
    PendingAppend,
    SyncPolicy,
    WalError,
    open_wal,
)
from wal.arguments import as_bytes

GROUP: Final = 0
TERM: Final = 1
"""Where `raftdeck wal dump` shows the records."""
OWNER: Final = LogIdentity(b"durable-kv-store", 1)
PUT: Final = 1
DELETE: Final = 2
SLACK: Final = 4
"""The log is written again when it is this many times as large as the dictionary."""
LOG_BYTES_MIN: Final = 8 << 20
BATCH_ENTRIES_MAX: Final = 1_000

_HEAD: Final = Struct("<BI")

Operation = tuple[int, bytes, bytes]
"""PUT or DELETE, key, value."""


class DurableKV:
    """A durable dictionary. Any thread may use it, and concurrent writers share their syncs."""

    def __init__(self, fs: Filesystem, directory: str, policy: SyncPolicy | None = None) -> None:
        """Open or create a store. Raises the errors of `open_wal`."""
        self._items: dict[bytes, bytes] = {}
        self._bytes = 0  # the size of all keys and values
        self._logged_bytes = 0  # the size of the log, including overwritten values
        self._lock = threading.Lock()
        self._pending: deque[tuple[PendingAppend, list[bytes]]] = deque()
        """Logged operations that are not visible yet, in the order of the log. They become visible in
        this order, whichever writer wakes up first.
        """
        self.replayed = 0
        """Operations that were found in the log."""
        self._wal = open_wal(directory, policy or "natural", fs=fs, owner=OWNER)
        try:
            for _, record in self._wal.replay():
                self._apply(record)
                self.replayed += 1
        except BaseException:
            self._wal.close()
            raise

    def __enter__(self) -> DurableKV:
        """Return the store."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close it."""
        self.close()

    def __len__(self) -> int:
        """Return how many keys there are."""
        return len(self._items)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. A visible value is always durable."""
        return self._items.get(key)

    def items(self) -> Mapping[bytes, bytes]:
        """Return a copy of all keys and values."""
        with self._lock:
            return dict(self._items)

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key. It is durable when this returns. After a WalError it may or may not be."""
        self._write([(PUT, key, value)])

    def put_many(self, pairs: Mapping[bytes, bytes]) -> None:
        """Set all keys or none, with one sync."""
        if pairs:
            self._write([(PUT, key, value) for key, value in pairs.items()])

    def delete(self, key: bytes) -> bool:
        """Remove a key. Return whether it existed."""
        if key not in self._items:
            return False
        self._write([(DELETE, key, b"")])
        return True

    @property
    def log(self) -> Log:
        """The log of the store. Its `stats` count writes and syncs."""
        return self._wal.raw

    def compact(self) -> None:
        """Log the whole dictionary again, and trim the old records."""
        with self._lock:
            # Apply all pending writes first. Otherwise the copy would lack them, and the trim would lose them.
            self._wal.flush()
            self._apply_durable()
            last_old_index = self._wal.last_index
            records = (_encode(PUT, key, value) for key, value in self._items.items())
            while batch := list(islice(records, BATCH_ENTRIES_MAX)):
                self._wal.append_many(batch)
            self._wal.trim(last_old_index)
            self._logged_bytes = self._bytes

    def close(self) -> None:
        """Close the log cleanly, so that the next open cannot mistake damage at its end for a torn write."""
        self._wal.close()

    # ---- inside ----------------------------------------------------------------------------

    def _write(self, operations: Sequence[Operation]) -> None:
        """Log the operations, wait until they are durable, and make them visible."""
        records = [_encode(*operation) for operation in operations]
        with self._lock:
            pending = self._wal.submit(records)
            self._pending.append((pending, records))
        pending.wait()  # without the lock, so that other writers can join the next sync
        with self._lock:
            self._apply_durable()
            needs_compaction = self._logged_bytes > max(LOG_BYTES_MIN, SLACK * self._bytes)
        if needs_compaction:
            self.compact()

    def _apply_durable(self) -> None:
        """Apply the operations that became durable, in the order of the log. The caller holds the lock."""
        while self._pending and self._pending[0][0].done:  # the oldest append has finished
            pending, records = self._pending.popleft()
            try:
                pending.wait()  # returns at once, or raises if the append has failed
            except WalError:
                continue  # the thread that submitted it gets the error in `_write`
            for record in records:
                self._apply(record)

    def _apply(self, record: bytes) -> None:
        """Apply one record to the dictionary, and update the sizes that decide on compaction."""
        op, key_len = _HEAD.unpack_from(record)
        value_start = _HEAD.size + key_len
        key = record[_HEAD.size : value_start]
        value = record[value_start:]
        self._logged_bytes += len(record)
        old_value = self._items.get(key)
        if old_value is not None:
            self._bytes -= len(key) + len(old_value)
        if op == PUT:
            self._items[key] = value  # in one step, because `get` takes no lock
            self._bytes += len(key) + len(value)
        else:
            self._items.pop(key, None)


def _encode(op: int, key: bytes, value: bytes) -> bytes:
    """Return an operation as a log record: u8 operation, u32 key length, key, value."""
    key = as_bytes("key", key)
    value = as_bytes("value", value)
    return _HEAD.pack(op, len(key)) + key + value


# ---- the command line --------------------------------------------------------------------------


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """A durable key-value store: a dictionary and a log."""


@main.command("put")
@click.argument("directory")
@click.argument("key")
@click.argument("value")
def put_command(directory: str, key: str, value: str) -> None:
    """Set a key. Example: put ./store greeting hello."""
    with DurableKV(OsFilesystem(), directory) as store:
        store.put(key.encode(), value.encode())


@main.command("get")
@click.argument("directory")
@click.argument("key")
def get_command(directory: str, key: str) -> None:
    """Print a key's value. Example: get ./store greeting."""
    with DurableKV(OsFilesystem(), directory) as store:
        value = store.get(key.encode())
    if value is None:
        click.echo(f"no key {key!r}", err=True)
        sys.exit(1)
    click.echo(value)


@main.command("write")
@click.argument("directory")
@click.option(
    "--unsafe", is_flag=True, help="Acknowledge keys before they are in the log. This loses data."
)
def write_command(directory: str, *, unsafe: bool) -> None:
    """Write keys until the process is killed. Print the number of each acknowledged key."""
    store = DurableKV(OsFilesystem(), directory)
    unlogged: list[tuple[bytes, bytes]] = []
    number = len(store)  # continue after the keys of an earlier run
    while True:
        number += 1
        key = b"key %d" % number
        value = b"value %d" % number
        if unsafe:
            unlogged.append((key, value))  # only in the memory of this process
            if len(unlogged) == BATCH_ENTRIES_MAX:
                store.put_many(dict(unlogged))
                unlogged.clear()
        else:
            store.put(key, value)
        click.echo(number)


@main.command("check")
@click.argument("directory")
@click.argument("acknowledged", type=int)
def check_command(directory: str, acknowledged: int) -> None:
    """Count how many keys that `write` acknowledged are there. The exit code is 1 if one is missing."""
    with DurableKV(OsFilesystem(), directory) as store:
        found = sum(
            store.get(b"key %d" % number) == b"value %d" % number
            for number in range(1, acknowledged + 1)
        )
        extra = len(store) - found
    click.echo(f"acknowledged {acknowledged}, found {found}, and {extra} more in flight")
    sys.exit(found < acknowledged)


if __name__ == "__main__":
    try:
        main()
    except WalError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(1)
