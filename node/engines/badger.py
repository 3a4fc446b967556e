"""The engine `badger`: BadgerDB, a merge tree with separated values. It is a library for Go, so a child runs it.

The child (`go/serve.go`) answers one request at a time on a socket. A message is the number of its fields (u32),
their sizes (i32; -1 is None) and their bytes. A reply begins with the text of an error, or with None.

    get KEY                 VALUE
    write KEY VALUE …       the bytes written so far
    scan START END ROWS     KEY VALUE … MORE        MORE is None after the last row
    snapshot NAME           KEY VALUE … MORE        the first request begins it
    release NAME, sync, close

Badger has checksums, but it hides what they find: a damaged log ends early, and a damaged value reads as empty. It also
limits the size of a transaction, so a kill may leave a part of a large batch. `checksums` detects all of these.

Badger writes through mapped sparse files, so on a full disk it gets no error, but SIGBUS. Writes are therefore refused
while the disk is almost full, and wait in the backlog of `overflow`.
"""

import contextlib
import errno
import os
import shutil
import socket
import struct
import subprocess
import tempfile
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, override

from node.engines.arguments import byte_changes
from node.engines.go_program import built_program
from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from node.limits import KIB, MIB
from node.system.machine import count_written_by_child
from node.system.orphans import GroupGuard
from wal.arguments import as_bytes

KEY_BYTES_MAX: Final = 64_000
"""Badger allows 65,000 bytes, including our prefix."""
VALUE_BYTES_MAX: Final = (1 << 31) - 1
RESERVE_BYTES: Final = 32 * MIB
"""Free space for what Badger writes by itself: two memtables of 8 MiB, and one rewritten file of values."""
FIRST_ROWS: Final = 16
"""Most scans end early, so the first request of a scan asks for few rows. Each later one asks for four times as many."""
ROWS_MAX: Final = 1_024


class BadgerEngine(Engine[bytes]):
    """See `Engine`. Opening raises `BuildError` if the program is missing and cannot be built."""

    has_checksums = False
    checks_index = True

    def __init__(self, directory: Path, *, read_only: bool = False) -> None:
        """Start the child process, and wait until it has opened the database."""
        self._directory = directory
        self._is_read_only = read_only
        self._user_bytes = 0
        """The bytes of all keys and values that `batch` has received."""
        self._written_bytes = 0
        """The bytes that the child has written to its files, as of the last batch."""
        self._snapshot_numbers = count()
        """Gives each snapshot the name by which the child knows its read transaction."""
        self._abandoned: deque[bytes] = deque()
        """Snapshots that have ended, which the next batch releases in the child. They cannot be released
        at once, because the garbage collector may end one in the middle of another request."""
        program = built_program()
        verb = "read" if read_only else "serve"
        with contextlib.ExitStack() as opening:
            if read_only and any(directory.glob("*.mem")):  # a killed process left a memtable
                verb = "recover"
                directory = opening.enter_context(_disposable_copy(directory))
            self._socket, child_socket = socket.socketpair()
            opening.enter_context(self._socket)
            self._replies = opening.enter_context(self._socket.makefile("rb", 64 * KIB))
            command = [str(program), verb, str(directory)]
            with child_socket:
                self._child = subprocess.Popen(command, stdin=child_socket.fileno())
            # Cleanup runs in reverse order, so the child is first killed and then reaped.
            opening.callback(self._child.wait)
            opening.callback(self._child.kill)
            # Make sure that the child is killed if this process dies. No process group is guarded, only its pid.
            guard = opening.enter_context(contextlib.closing(GroupGuard()))
            guard.guard(frozenset(), {self._child.pid})
            # This sends nothing. It waits for the message with which the child reports that the database is open.
            self._ask()
            # The opening has succeeded, so keep the cleanup steps for `close`.
            self._resources = opening.pop_all()

    @property
    def pid(self) -> int:
        """The process that runs Badger."""
        return self._child.pid

    @override
    def get(self, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        value: bytes | None = self._ask(b"get", as_bytes("key", key))[0]
        return value

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        return self._between(as_bytes("start", start), as_bytes("end", end))

    def _between(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with start ≤ key < end. They are fetched from the child in pages of growing size."""
        page_rows = FIRST_ROWS
        while start < end:
            *fields, has_more = self._ask(b"scan", start, end, b"%d" % page_rows)
            # Keys and values alternate in the reply.
            keys = fields[::2]
            yield from zip(keys, fields[1::2], strict=True)
            if not has_more:
                return
            start = keys[-1] + b"\0"  # the smallest key after the last one
            page_rows = min(4 * page_rows, ROWS_MAX)

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Check the changes against Badger's size limits, and have the child write them. A value of None deletes.

        Raises EngineError without writing if the disk is almost full, because Badger would crash there.
        """
        batch = byte_changes(changes)
        size = 0
        for key, value in batch:
            if not 0 < len(key) <= KEY_BYTES_MAX:
                raise ValueError(
                    f"a badger key must have 1 to {KEY_BYTES_MAX} bytes, not {len(key)}"
                )
            if len(value or b"") > VALUE_BYTES_MAX:
                raise ValueError(f"a badger value must have at most {VALUE_BYTES_MAX} bytes")
            size += len(key) + len(value or b"")
        # As a margin, ask for twice the size of the batch.
        if not self._has_space(2 * size):
            raise EngineError(f"{self._directory}: {os.strerror(errno.ENOSPC)}")
        # Release the read transactions of the snapshots that have ended since the last batch.
        while self._abandoned:
            self._ask(b"release", self._abandoned.popleft())
        # The child replies with the total bytes that it has written. The increase counts as written by this node.
        written = int(self._ask(b"write", *chain.from_iterable(batch))[0])
        count_written_by_child(written - self._written_bytes)
        self._user_bytes += size
        self._written_bytes = written

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield all rows from one read transaction. Until it ends, Badger frees no space."""
        name = b"%d" % next(self._snapshot_numbers)
        has_more = True
        try:
            while has_more:
                *fields, has_more = self._ask(b"snapshot", name)
                for key, value in zip(fields[::2], fields[1::2], strict=True):
                    # The 0 is the row's time, which only the ledger stores.
                    yield key, value, 0
        finally:
            # The next batch releases the transaction. A request from here could interrupt another request, because
            # the garbage collector may close this generator at any time.
            self._abandoned.append(name)

    @override
    def flush(self) -> None:
        """See `Engine.flush`."""
        self._ask(b"sync")

    @override
    def stats(self) -> EngineStats:
        """Return the bytes received and written so far. Raises EngineError if the child process has died.

        A node calls this for its status, so even an idle node notices that the child is gone.
        """
        if self._is_open and self._child.poll() is not None:
            raise self._ended()
        return EngineStats(self._user_bytes, self._written_bytes)

    @override
    def close(self) -> None:
        """Close the database and end the child.

        Badger writes a table when it closes. Without space for that, the child is killed, which loses nothing.
        """
        if self._is_open:
            # Leaving this block kills the child if it still runs, and closes the socket.
            with self._resources:
                if not self._is_read_only and self._has_space(0):
                    self._ask(b"close")

    @property
    def _is_open(self) -> bool:
        return not self._replies.closed

    def _has_space(self, size: int) -> bool:
        """Tell whether the disk has room for `size` bytes, in addition to the reserve for Badger's own writes."""
        try:
            return shutil.disk_usage(self._directory).free >= RESERVE_BYTES + size
        except OSError as error:
            raise EngineError(f"{self._directory}: {error.strerror}") from None

    def _ask(self, *fields: bytes | None) -> list[Any]:
        """Send a request to the child, and return the fields of its reply. Raises EngineError if it fails or has died.

        Without `fields`, nothing is sent. This then reads the message that the child sends after opening the
        database.
        """
        if not self._is_open:
            raise EngineError(f"{self._directory}: the engine is closed")
        try:
            if fields:
                self._send(fields)
            failure, *reply = self._receive()
        except OSError, EOFError:
            raise self._ended() from None
        except BaseException:
            # An interruption such as Ctrl-C may leave half a reply in the socket. End the child and the connection,
            # so that the next request fails instead of reading that rest.
            self._child.kill()
            self._socket.shutdown(socket.SHUT_WR)
            raise
        if failure is not None:
            first_line = failure.decode(errors="replace").partition("\n")[0]
            raise EngineError(f"{self._directory}: {first_line}")
        return reply

    def _send(self, fields: tuple[bytes | None, ...]) -> None:
        """Send one message: the number of fields, their sizes (-1 for None), and their bytes."""
        sizes = [-1 if field is None else len(field) for field in fields]
        head = struct.pack(f"<I{len(sizes)}i", len(sizes), *sizes)
        # None and empty fields have no bytes to send.
        self._socket.sendall(b"".join((head, *filter(None, fields))))

    def _receive(self) -> list[bytes | None]:
        """Read the fields of one message, in the format of `_send`."""
        field_count = int.from_bytes(self._read(4), "little")
        sizes = struct.unpack(f"<{field_count}i", self._read(4 * field_count))
        return [None if size < 0 else self._read(size) for size in sizes]

    def _read(self, size: int) -> bytes:
        """Read exactly `size` bytes from the child. Raises EOFError if the connection ends first."""
        content: bytes = self._replies.read(size)
        if len(content) < size:
            raise EOFError
        return content

    def _ended(self) -> EngineError:
        """Make sure that the child has ended, and return an error that says how."""
        self._child.kill()
        code = self._child.wait()
        how = f"was killed by signal {-code}" if code < 0 else f"has ended with exit code {code}"
        return EngineError(f"{self._directory}: the process of BadgerDB {how}")


@contextlib.contextmanager
def _disposable_copy(directory: Path) -> Iterator[Path]:
    """Yield a temporary copy of a database directory, so that Badger can recover it without changing the original.

    Badger opens the files of a killed process only if it may repair them. It never changes its tables (`.sst`) or
    its complete value logs (all `.vlog` files but the newest). So the tables, and such logs above 1 MiB, are
    symbolic links instead of copies.
    """
    complete_logs = sorted(directory.glob("*.vlog"))[:-1]
    linked = set(directory.glob("*.sst"))
    linked.update(path for path in complete_logs if path.stat().st_size > MIB)
    with tempfile.TemporaryDirectory(prefix="raftdeck-badger-") as name:
        for path in directory.iterdir():
            if path in linked:
                Path(name, path.name).symlink_to(path.resolve())
            else:
                shutil.copyfile(path, Path(name, path.name))
        yield Path(name)
