"""Snapshots on disk: one file per group and index, written in the background, loaded at start.

    header (68 bytes)   8 magic "RDSNAP01" · u32 format · u32 group · u64 index · u64 term ·
                        16 cluster id · u32 node · u32 reserved · 8 zero bytes · u32 CRC
    chunks              the first: the membership (`node.kv.commands`); then the state, as
                        `Frozen.next_chunk` gave it; each: u32 length · u32 CRC-32C · bytes
    trailer             u32 0xFFFFFFFF · u32 CRC-32C over all chunk CRCs · u64 chunks

A file is written as `….tmp`, synced, renamed and its directory synced: a name that ends in
`.snap` is complete or damaged, never half-written. Older snapshots of the group are removed after.
The log releases its prefix only after the snapshot is durable and has been read back and verified.
Otherwise a damaged snapshot could replace the log, and the node could not start again.

A node that is far behind gets the file of its leader (`node.storage.transfer`). It is written as it
came, with a header of this node, and passes the same checks before it gets its name.

Writing is a list of `wal.operations`. In a process, a thread performs them one by one. In the simulator,
the event heap does.

A snapshot must not delay the log, which lies on the same disk. Without care, a gigabyte gathers in the page
cache, and then every fsync of the log waits behind it. So the file is synced in pieces (`node.storage.pace`), and
after each sync the thread rests for as long as that took. A snapshot therefore takes at most half of the
disk's time, and less of a busy disk.

Format 4 is current. Formats 1 to 3 have no history and no leases, formats 1 and 2 have no membership, and format 1
has the whole session table in the chunk of the head (`node.kv.chunks`).
"""

import errno
import os
import queue
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from struct import Struct
from typing import Final, Protocol, override

import msgspec
from msgspec.structs import replace

from node.kv.commands import pack_membership, unpack_membership
from node.limits import SNAPSHOT_CHUNK_BYTES_MAX
from node.ports import Loaded, SnapshotDone, SnapshotError
from node.raft.types import GroupId, Index, LogStart, Membership, Term
from node.storage.pace import PIECE_BYTES_MAX, SnapshotPace
from node.storage.reserve import SnapshotReserve
from wal import Filesystem, LogIdentity, OtherFormatError, SegmentIO
from wal.checksum import crc32c
from wal.filesystem import ReadFile
from wal.operations import Allocate, Operation, Rename, Sync, SyncDir, Truncate, Unlink, Write

SNAPSHOT_DIRECTORY: Final = "snap"
"""In the data directory of a node."""
FORMAT: Final = 4
"""Version 3 had no history and no leases (`node.kv.chunks`), and version 2 no membership. All can be read."""
_MEMBERSHIP_SINCE: Final = 3
REST_S_MAX: Final = 1.0
"""A longer sync was a stall, which says nothing about how busy the disk is now."""
_MAGIC: Final = b"RDSNAP01"
_HEADER: Final = Struct("<8sIIQQ16sII8x")
_CHUNK: Final = Struct("<II")
_TRAILER: Final = Struct("<IIQ")
_CRC: Final = Struct("<I")
_END: Final = 0xFFFF_FFFF
_NAME: Final = re.compile(r"(\d{6,})-(\d{16,})\.snap")
SYNC_BYTES: Final = PIECE_BYTES_MAX
"""The most bytes of a snapshot between two syncs. `OperationThread` adds further syncs."""

Done = Callable[[Exception | None], None]


class OperationRunner(Protocol):
    """Performs lists of operations in order, in the background."""

    def run(self, operations: Sequence[Operation], done: Done | None) -> None:
        """Queue operations; `done` is called with the error, or None, after the last one."""

    def close(self) -> None:
        """End after the current operation. The rest is dropped."""


class OperationThread:
    """An `OperationRunner` on its own thread. It pauses after each sync, to leave the disk to the log."""

    def __init__(self, io: SegmentIO, *, logged: Callable[[], int] = lambda: 0) -> None:
        """Start the thread. `logged` counts the bytes that the logs on the same disk have written."""
        self._io = io
        self._logged = logged
        self._pace = SnapshotPace(0)
        self._unsynced = 0
        """The bytes that were written since the last sync."""
        self._queue: queue.SimpleQueue[tuple[Sequence[Operation], Done | None] | None] = (
            queue.SimpleQueue()
        )
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._work, name="snapshot", daemon=True)
        self._thread.start()

    def run(self, operations: Sequence[Operation], done: Done | None) -> None:
        """See `OperationRunner.run`; `done` is called on the thread."""
        self._queue.put((operations, done))

    def close(self) -> None:
        """See `OperationRunner.close`; joins the thread."""
        self._closing.set()
        self._queue.put(None)
        self._thread.join()
        self._io.close()

    def _work(self) -> None:
        """Perform the queued lists until `close`. An error skips the rest of its list."""
        while not self._closing.is_set():
            task = self._queue.get()
            if task is None:
                return
            operations, done = task
            failure: Exception | None = None
            try:
                for operation in operations:
                    if type(operation) is Write:
                        self._write(operation)
                    elif type(operation) is Sync:
                        self._sync(operation)
                    else:
                        self._io.perform(operation)
            except Exception as error:  # also for a bug: the caller that waits must get the error
                failure = error
            if done is not None:
                done(failure)

    def _write(self, write: Write) -> None:
        """Perform a write in parts, and sync whenever the unsynced bytes reach the piece size of `SnapshotPace`.

        Small syncs keep a snapshot from delaying the syncs of the log. While closing, the rest is written at once.
        """
        if write.offset == 0:  # a new snapshot begins
            self._pace = SnapshotPace(self._logged())
            self._unsynced = 0
        while not self._closing.is_set():
            room = self._pace.piece_bytes - self._unsynced
            if write.size <= room:
                break
            # Write what still fits into this piece, sync it, and continue with the rest.
            buffers = write.buffers
            content = memoryview(buffers[0] if len(buffers) == 1 else b"".join(buffers))
            if room:
                self._io.perform(Write(write.name, write.offset, (content[:room],), room))
            seconds = self._sync(Sync(write.name))
            self._pace.synced(self._pace.piece_bytes, seconds, self._logged())
            write = Write(write.name, write.offset + room, (content[room:],), write.size - room)
        self._io.perform(write)
        self._unsynced += write.size

    def _sync(self, sync: Sync) -> float:
        """Sync, then pause for as long as the sync took. Return that time in seconds."""
        began = time.monotonic()
        self._io.perform(sync)
        seconds = time.monotonic() - began
        self._unsynced = 0
        self._closing.wait(min(seconds, REST_S_MAX))
        return seconds


class SnapshotWriter:
    """One snapshot that is being written. Main thread."""

    _unfinished = ".tmp"
    """How the name of the file ends until the snapshot is complete."""

    def __init__(self, store: SnapshotStore, group: GroupId, place: LogStart) -> None:
        """Begin the snapshot of `group` that ends at `place`. Callers use `SnapshotStore.begin`."""
        self._store = store
        self._group = group
        self._place = place
        self._name = _file_name(group, place.index)
        self._temporary = self._name + self._unfinished
        self._offset = 0
        """Where the next bytes go in the file."""
        self._chunks = 0
        self._crc = 0
        """The number of chunks so far, and the CRC over their CRCs. Both go into the trailer."""
        self._failed: Exception | None = None
        self._queued = 0
        self._written = 0
        """The totals of the bytes that were given to the runner, and that it has dealt with."""
        self._unsynced = 0
        self._borrowed = 0
        """On a full disk, the reserve file becomes this file (`node.storage.reserve`). This is its size then, or 0."""
        self.done: SnapshotDone | None = None
        """See `SnapshotSink.done`. Set on the runner's thread."""
        self._begin()

    def _begin(self) -> None:
        self._create_file(self._store.header(self._group, self._place))

    def _create_file(self, *buffers: bytes) -> None:
        """Queue the creation of the temporary file, and its first bytes."""
        create, self._borrowed = self._store.reserve.begin(self._temporary)
        self._write([create], *buffers)

    @property
    def queued_bytes(self) -> int:
        """Bytes that were queued and are not written yet.

        This needs no lock: the main thread changes only `_queued`, and the runner's only `_written`.
        """
        return self._queued - self._written

    @property
    def failed(self) -> bool:
        """See `SnapshotSink.failed`."""
        return self._failed is not None

    def write(self, chunk: bytes) -> None:
        """Queue one chunk."""
        crc = crc32c(chunk)
        self._crc = crc32c(_CRC.pack(crc), self._crc)
        self._chunks += 1
        self._write([], _CHUNK.pack(len(chunk), crc), chunk)

    def finish(self) -> None:
        """Queue the trailer. `done` is set when the snapshot is durable, or has failed.

        The file gets its name only after everything before was written successfully. If a part found no
        space, neither the rename nor the removal of older snapshots may follow.
        """
        self._end(_TRAILER.pack(_END, self._crc, self._chunks))

    def _end(self, *buffers: bytes) -> None:
        """Queue the last bytes. Once they are written, `_publish` names the file and removes the older snapshots."""
        older = self._store.older(self._group, self._name)
        self._write([], *buffers, then=lambda: self._publish(older))

    def _publish(self, older: Sequence[str]) -> None:
        """Verify the file, give it its final name, and remove the `older` snapshots. Runner's thread."""
        if self._failed is None:
            self._failed = self._store.fault_of(self._temporary, self._group)
        if self._failed is not None:
            self._finished(self._failed)
            return
        truncate = Truncate(self._temporary, self._offset)  # a borrowed reserve may be longer
        if self._borrowed:
            # This file was the reserve. Cut off its unused end, and make a new reserve from that space before the
            # slow sync, during which other writers would take it. The second `truncate` below then changes nothing.
            self._borrowed = 0
            self._store.runner.run([truncate, *self._store.reserve.refill()], None)
        operations: list[Operation] = [
            truncate,
            Sync(self._temporary),
            Rename(self._temporary, self._name),
            SyncDir(),
            *(Unlink(name) for name in older),
        ]
        self._store.runner.run(operations, self._finished)

    def drop(self) -> None:
        """Give up, and remove what was written."""
        # A fetched snapshot has no file until its first piece has arrived.
        if self._offset:
            operations = self._store.reserve.discard(self._temporary, self._borrowed)
            self._store.runner.run(operations, None)

    def _write(
        self, before: list[Operation], *buffers: bytes, then: Callable[[], None] | None = None
    ) -> None:
        """Queue the operations `before`, and then a write of `buffers` at the end of the temporary file.

        A sync follows after every `SYNC_BYTES`. When the write has ended, the runner's thread records its error, if
        any, and calls `then` in either case.
        """
        size = sum(len(buffer) for buffer in buffers)
        operations = [*before, Write(self._temporary, self._offset, buffers, size)]
        self._offset += size
        self._queued += size
        self._unsynced += size
        if self._unsynced >= SYNC_BYTES:
            self._unsynced = 0
            operations.append(Sync(self._temporary))

        def written(error: Exception | None) -> None:
            self._written += size
            self._failed = self._failed or error
            if then is not None:
                then()

        self._store.runner.run(operations, written)

    def _finished(self, error: Exception | None) -> None:
        """Remove the file after an error, refill the reserve, and report the outcome. Runs on the runner's thread."""
        if error is not None:
            self.drop()
        self._store.reserve.ended(error)
        # If the file still has the reserve's bytes, `drop` has turned it into the reserve again.
        if not self._borrowed:
            self._store.refill_reserve()
        self.done = SnapshotDone(self._group, self._place, error)
        self._store.wake()


class ReceivedSnapshot(SnapshotWriter):
    """The file of another node's snapshot that is being written. Main thread."""

    _unfinished = ".fetched.tmp"  # our own snapshot may have the same place, and be written now
    is_allocating = False

    @override
    def _begin(self) -> None:
        """Wait for the sender's header, which is in the first piece."""

    @override
    def write(self, chunk: bytes) -> None:
        """Queue the next piece of the fetched file.

        The first piece creates the file, and its header is rewritten to name this node as the owner. Raises
        SnapshotError if that header is damaged or belongs to another snapshot.
        """
        if self._offset:
            self._write([], chunk)
        else:
            header = self._store.adopted_header(chunk, self._group, self._place)
            self._create_file(header, chunk[len(header) :])

    def allocate(self, size: int) -> None:
        """Reserve the space for the whole file, or fail the snapshot.

        The free space is checked first, because a failing allocation would take the last space from the logs.
        """
        # The file already has the space that it has borrowed from the reserve, or has written.
        room = self._store.free_bytes() + max(self._borrowed, self._offset)
        if size > room:
            text = f"it needs {size:,} bytes, and the disk has {room:,} free"
            self._failed = OSError(errno.ENOSPC, text)
            return

        def allocated(error: Exception | None) -> None:
            self._failed = self._failed or error
            self.is_allocating = False  # last, so that the main thread cannot miss the error
            self._store.wake()

        self.is_allocating = True
        self._store.runner.run([Allocate(self._temporary, size)], allocated)

    @override
    def finish(self) -> None:
        """Check the file and give it its name. `done` follows."""
        self._end()


class SnapshotHeader(msgspec.Struct, frozen=True):
    """The header of a snapshot file. `owner` is the node that has the file."""

    owner: LogIdentity
    group: GroupId
    place: LogStart
    version: int


class SnapshotStore:
    """All snapshots of a node, in one existing directory."""

    def __init__(
        self,
        fs: Filesystem,
        directory: str,
        identity: LogIdentity,
        runner: OperationRunner,
        wake: Callable[[], None],
        *,
        reserve_bytes: int = 0,
    ) -> None:
        """`runner` performs operations in `directory`. `wake` is called after completions."""
        self.runner = runner
        self.reserve = SnapshotReserve(fs, directory, reserve_bytes)
        self._fs = fs
        self._directory = directory
        self._identity = identity
        self.wake = wake
        self.on_read: Callable[[int, int], None] | None = None
        """Gets the bytes that were read of a `newest` snapshot, and its size."""
        # An earlier process may have left unfinished snapshots.
        for name in fs.listdir(directory):
            if name.endswith(".tmp"):
                self.reserve.reclaim(name)
        # If a process died between rename and directory sync, a power cut could still remove the name.
        # It must be durable before the log releases the entries that the snapshot covers.
        fs.sync_dir(directory)
        self.refill_reserve()

    def refill_reserve(self) -> None:
        """See `Snapshots.refill_reserve`. Without space it fails, and is repeated later."""
        if operations := self.reserve.refill():
            self.runner.run(operations, None)

    def free_bytes(self) -> int:
        """Return the free space of the disk; 0 if the directory was removed."""
        try:
            return self._fs.space(self._directory).free
        except OSError:
            return 0

    def begin(self, group: GroupId, place: LogStart, membership: Membership) -> SnapshotWriter:
        """Start writing a snapshot of `group` at `place` (a batch end)."""
        writer = SnapshotWriter(self, group, place)
        writer.write(pack_membership(membership))
        return writer

    def receive(self, group: GroupId, place: LogStart) -> ReceivedSnapshot:
        """Start writing another node's snapshot of `group` at `place`."""
        return ReceivedSnapshot(self, group, place)

    def open_file(self, group: GroupId, index: Index) -> ReadFile | None:
        """See `Snapshots.open_file`."""
        try:
            return self._fs.open_read(f"{self._directory}/{_file_name(group, index)}")
        except OSError:
            return None

    def verify(self, group: GroupId, index: Index, done: Done) -> None:
        """Check a snapshot's whole file on the runner's thread, and call `done` there with the error or None."""
        # An empty list of operations only runs the callback, after all earlier operations.
        self.runner.run([], lambda _: done(self.fault_of(_file_name(group, index), group)))

    def newest(self, group: GroupId, released: Index) -> Loaded | None:
        """Open the newest snapshot of a group; None if there is none and none is needed.

        Raises SnapshotError if the log has released entries up to `released` and no snapshot covers
        them, or if the newest snapshot is damaged.
        """
        names = [name for name in self._names() if _group_of(name) == group]
        if not names:
            if released:
                raise SnapshotError(
                    f"{self._directory}/{_file_name(group, released)}", "the snapshot is missing"
                )
            return None
        # The names are sorted, so the last one has the highest index.
        loaded = self._load(names[-1], group)
        if loaded.place.index < released:
            raise SnapshotError(
                loaded.path,
                f"the log is released up to {released}, which is after the end of this snapshot",
            )
        if self.on_read is None:
            return loaded
        # Somebody watches the progress of loading, so wrap the chunks to report it.
        with closing(self._fs.open_read(loaded.path)) as file:
            return replace(loaded, chunks=_counted(loaded.chunks, file.size(), self.on_read))

    def holds(self, group: GroupId, index: Index) -> bool:
        """Tell whether the snapshot at `index`, or a newer one, is in its directory.

        This is one system call if the file is there. Main thread.
        """
        name = _file_name(group, index)
        if os.path.exists(f"{self._directory}/{name}"):
            return True
        # A newer one may have replaced it just now. The newer one gets its name before this one is
        # removed.
        try:
            stored = [other for other in os.listdir(self._directory) if _NAME.fullmatch(other)]
        except FileNotFoundError:
            return False
        # The index in a name is padded with zeros, so a newer snapshot has a greater name.
        return any(_group_of(other) == group and other > name for other in stored)

    def fault_of(self, name: str, group: GroupId) -> Exception | None:
        """Verify a whole snapshot file, as loading it would. Return the error, or None if it is intact."""
        try:
            for _ in self._load(name, group).chunks:
                pass
        except SnapshotError as error:
            return OSError(
                errno.EIO, f"verification after writing failed: {error.reason}", error.directory
            )
        except Exception as error:  # the error must leave the runner's thread, or it would be lost
            return error
        return None

    def _load(self, name: str, group: GroupId) -> Loaded:
        """Open a snapshot, and check that it belongs to this node and group."""
        path = f"{self._directory}/{name}"
        header, loaded = open_snapshot(self._fs.open_read(path), path)
        self._check_owner(header, path, group, self._identity.node)
        return loaded

    def adopted_header(self, first: bytes, group: GroupId, place: LogStart) -> bytes:
        """Check the header in the `first` piece of another node's snapshot. Return it with this node as the owner."""
        path = f"{self._directory}/{_file_name(group, place.index)}"
        found = read_header(first, path)
        self._check_owner(found, path, group, None)
        if found.place != place:
            raise SnapshotError(path, f"the sender's file is a snapshot at {found.place.index}")
        return self.header(group, place, found.version)

    def header(self, group: GroupId, place: LogStart, version: int = FORMAT) -> bytes:
        """Return a file's header."""
        head = _HEADER.pack(
            _MAGIC,
            version,
            group,
            place.index,
            place.term,
            self._identity.cluster_id,
            self._identity.node,
            0,
        )
        return head + _CRC.pack(crc32c(head))

    def older(self, group: GroupId, than: str) -> list[str]:
        """Return the names of a group's snapshots that are older than the one named `than`."""
        return [name for name in self._names() if _group_of(name) == group and name < than]

    def _names(self) -> list[str]:
        """Return the file names of all complete snapshots, of all groups."""
        try:
            names = self._fs.listdir(self._directory)
        except FileNotFoundError:
            return []  # the directory was removed; the node creates it again
        return [name for name in names if _NAME.fullmatch(name)]

    def _check_owner(
        self, header: SnapshotHeader, path: str, group: GroupId, owner: int | None
    ) -> None:
        """Refuse a snapshot of another group, cluster or node. `owner` None: any node."""
        is_other_cluster = header.owner.cluster_id != self._identity.cluster_id
        is_other_node = owner is not None and header.owner.node != owner
        if header.group != group or is_other_cluster or is_other_node:
            raise SnapshotError(path, "it belongs to another group, node or cluster")


def read_header(data: bytes, path: str) -> SnapshotHeader:
    """Decode the header with which `data` begins. Raises SnapshotError, OtherFormatError."""
    data = data[: _HEADER.size + _CRC.size]
    if len(data) != _HEADER.size + _CRC.size:
        raise SnapshotError(path, "the header is truncated")
    (stored,) = _CRC.unpack_from(data, _HEADER.size)
    if stored != crc32c(data[: _HEADER.size]):
        raise SnapshotError(path, "the header's CRC does not match")
    magic, version, group, index, term, cluster_id, node, _ = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        raise SnapshotError(path, "not a snapshot")
    if version > FORMAT:
        raise OtherFormatError(
            f"{path}: format {version} is newer than {FORMAT}, the newest this version reads;"
            " update raftdeck"
        )
    place = LogStart(Index(index), Term(term))
    return SnapshotHeader(LogIdentity(cluster_id, node), GroupId(group), place, version)


def open_snapshot(file: ReadFile, path: str) -> tuple[SnapshotHeader, Loaded]:
    """Open a snapshot of any node. Reading all chunks checks the whole file.

    `file` is closed after the last chunk, when the chunks are dropped, and after an error. Raises
    SnapshotError, OtherFormatError.
    """
    try:
        header = read_header(file.pread(_HEADER.size + _CRC.size, 0), path)
    except BaseException:
        file.close()
        raise
    chunks = _read_chunks(file, path)
    membership = None
    if header.version >= _MEMBERSHIP_SINCE:
        try:
            # The first chunk holds the membership, and the caller gets only the chunks after it.
            membership = unpack_membership(next(chunks, b""))
        except ValueError as error:
            raise SnapshotError(path, str(error)) from None
    return header, Loaded(path, header.place, membership, chunks)


def _read_chunks(file: ReadFile, path: str) -> Iterator[bytes]:
    """Yield the checked chunks of a snapshot. Raises SnapshotError at the first damaged one."""
    offset = _HEADER.size + _CRC.size
    total_crc = 0
    chunk_count = 0
    try:
        while True:
            # What follows is a chunk's header or the longer trailer, so read enough for either.
            head = file.pread(_TRAILER.size, offset)
            if len(head) < _CHUNK.size:
                raise SnapshotError(path, f"truncated at byte {offset}")
            length, crc = _CHUNK.unpack_from(head)
            if length == _END:
                if head != _TRAILER.pack(_END, total_crc, chunk_count):
                    raise SnapshotError(path, "the trailer does not match the chunks")
                return
            if length > SNAPSHOT_CHUNK_BYTES_MAX:
                raise SnapshotError(path, f"invalid chunk length {length} at byte {offset}")
            data = file.pread(length, offset + _CHUNK.size)
            computed = crc32c(data)
            if len(data) != length or computed != crc:
                raise SnapshotError(
                    path, f"bad chunk at byte {offset} (stored {crc:08x}, computed {computed:08x})"
                )
            total_crc = crc32c(_CRC.pack(crc), total_crc)
            chunk_count += 1
            offset += _CHUNK.size + length
            yield data
    finally:
        file.close()


def _counted(
    chunks: Iterator[bytes], size: int, report: Callable[[int, int], None]
) -> Iterator[bytes]:
    """Yield the chunks, and report the progress as (bytes read, `size`)."""
    read_bytes = 0
    for chunk in chunks:
        report(read_bytes, size)
        yield chunk
        read_bytes += len(chunk)
    report(size, size)


def _file_name(group: int, index: int) -> str:
    return f"{group:06d}-{index:016d}.snap"


def _group_of(name: str) -> int:
    """Return the group number in the name of a snapshot's file."""
    match = _NAME.fullmatch(name)
    assert match is not None
    return int(match[1])
