"""Snapshot files: written in the background, complete or refused, and only then the log lets go."""

import errno
import random
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from node.ports import SnapshotError
from node.raft.types import GroupId, Index, LogStart, Membership, NodeId, Term
from node.storage.snapshots import (
    SYNC_BYTES,
    OperationThread,
    SnapshotStore,
    SnapshotWriter,
)
from tests.wal.support import cut_power
from wal import LogIdentity, OsFilesystem, OtherFormatError, SegmentIO
from wal.faults.memory_disk import MemoryDisk
from wal.operations import Create, Sync, Unlink, Write

IDENTITY = LogIdentity(b"c" * 16, 1)
GROUP = GroupId(0)
NOTHING = Index(0)


class Inline:
    """An `OperationRunner` that performs at once; `left` operations, then it stops like a crash."""

    def __init__(self, io: SegmentIO) -> None:
        self.io = io
        self.left = 1 << 30
        self.full_at: int | None = None
        """How many writes succeed before one finds no space."""

    def run(self, operations, done) -> None:
        failure = None
        for operation in operations:
            if self.left == 0:
                return
            self.left -= 1
            if isinstance(operation, Write) and self.full_at is not None:
                self.full_at -= 1
                if self.full_at < 0:
                    self.full_at, failure = None, OSError(errno.ENOSPC, "No space left on device")
                    break
            try:
                self.io.perform(operation)
            except OSError as error:
                failure = error
                break
        if done is not None:
            done(failure)

    def close(self) -> None:
        self.io.close()


def store_in(path: Path, identity: LogIdentity = IDENTITY) -> tuple[SnapshotStore, Inline]:
    filesystem = OsFilesystem()
    runner = Inline(SegmentIO(filesystem, str(path)))
    return SnapshotStore(filesystem, str(path), identity, runner, lambda: None), runner


MEMBERS = Membership((NodeId(1), NodeId(2)), outgoing=(NodeId(1),))


def write(store: SnapshotStore, index: int, *chunks: bytes) -> SnapshotWriter:
    writer = store.begin(GROUP, LogStart(Index(index), Term(3)), MEMBERS)
    for chunk in chunks:
        writer.write(chunk)
    writer.finish()
    return writer


def error_of(writer: SnapshotWriter) -> Exception | None:
    assert writer.done is not None, "it has not ended"
    return writer.done.error


def read_all(path: Path) -> list[bytes]:
    loaded = store_in(path)[0].newest(GROUP, NOTHING)
    assert loaded is not None
    return list(loaded.chunks)


def test_what_was_written_is_read_back_and_older_ones_are_gone(tmp_path: Path) -> None:
    store, _ = store_in(tmp_path)
    assert error_of(write(store, 5, b"old")) is None
    assert error_of(write(store, 9, b"head", b"", b"x" * 100_000)) is None
    loaded = store_in(tmp_path)[0].newest(GROUP, Index(9))
    assert loaded is not None
    assert loaded.place == LogStart(Index(9), Term(3))
    assert list(loaded.chunks) == [b"head", b"", b"x" * 100_000]
    assert [path.name for path in tmp_path.iterdir()] == ["000000-0000000000000009.snap"]


def test_a_group_without_a_snapshot_starts_empty_unless_its_log_was_released(
    tmp_path: Path,
) -> None:
    store, _ = store_in(tmp_path)
    write(store, 5, b"of group 0")
    assert store.newest(GroupId(1), NOTHING) is None
    with pytest.raises(SnapshotError, match="missing"):
        store.newest(GroupId(1), Index(7))
    with pytest.raises(SnapshotError, match="which is after the end of this snapshot"):
        store.newest(GROUP, Index(6))


def test_a_removed_snapshot_is_noticed_and_one_that_was_replaced_is_not(tmp_path: Path) -> None:
    store, _ = store_in(tmp_path)
    write(store, 5, b"old")
    assert store.holds(GROUP, Index(5))
    write(store, 9, b"new")
    assert store.holds(GROUP, Index(5))
    (tmp_path / "000000-0000000000000009.snap").unlink()
    assert not store.holds(GROUP, Index(9))


def test_every_flipped_byte_is_found(tmp_path: Path) -> None:
    store, _ = store_in(tmp_path)
    write(store, 5, b"head", b"some items")
    path = next(tmp_path.iterdir())
    whole = path.read_bytes()
    for place in range(len(whole)):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 0x40]) + whole[place + 1 :])
        with pytest.raises((SnapshotError, OtherFormatError)):
            read_all(tmp_path)
    for length in range(len(whole)):
        path.write_bytes(whole[:length])
        with pytest.raises(SnapshotError):
            read_all(tmp_path)


def test_another_nodes_snapshot_is_refused(tmp_path: Path) -> None:
    write(store_in(tmp_path)[0], 5, b"head")
    with pytest.raises(SnapshotError, match="another group, node or cluster"):
        store_in(tmp_path, LogIdentity(b"c" * 16, 2))[0].newest(GROUP, NOTHING)


def test_a_crash_at_any_operation_leaves_the_old_snapshot_or_the_new_one(tmp_path: Path) -> None:
    for left in range(20):
        directory = tmp_path / str(left)
        directory.mkdir()
        store, runner = store_in(directory)
        write(store, 5, b"old")
        runner.left = left
        finished = write(store, 9, b"new", b"more").done is not None
        loaded = store_in(directory)[0].newest(GROUP, NOTHING)
        assert loaded is not None
        content = list(loaded.chunks)
        assert (
            content == [b"new", b"more"] if finished else content in ([b"old"], [b"new", b"more"])
        )
        assert not list(directory.glob("*.tmp")), "what was half-written is cleared away"


@pytest.mark.parametrize("draw", range(8))
def test_a_snapshot_that_a_start_believes_in_survives_a_power_cut(draw: int) -> None:
    """A process was killed between the rename and the sync of the directory."""
    disk = MemoryDisk()
    runner = Inline(SegmentIO(disk, "/snap"))
    runner.left = 8  # create, header, members, chunk, trailer, truncate, sync, rename
    store = SnapshotStore(disk, "/snap", IDENTITY, runner, lambda: None)
    write(store, 5, b"head")
    disk.kill()
    for _ in range(2):
        again = SnapshotStore(disk, "/snap", IDENTITY, runner, lambda: None)
        assert again.newest(GROUP, NOTHING) is not None
        cut_power(disk, random.Random(draw))


@pytest.mark.parametrize("failing", range(5))
def test_a_snapshot_of_which_a_part_could_not_be_written_never_gets_its_name(
    tmp_path: Path, failing: int
) -> None:
    """The disk was full for a moment: what came before and after it was written."""
    store, runner = store_in(tmp_path)
    write(store, 5, b"old")
    runner.full_at = failing  # header, members, two chunks, trailer
    assert isinstance(error_of(write(store, 9, b"head", b"more")), OSError)
    assert [path.name for path in tmp_path.iterdir()] == ["000000-0000000000000005.snap"]
    assert read_all(tmp_path) == [b"old"]
    write(store, 9, b"head", b"more")
    assert read_all(tmp_path) == [b"head", b"more"]


def test_a_snapshot_that_found_no_space_gives_back_what_it_took() -> None:
    disk = MemoryDisk()
    disk.capacity = 10_000
    store = SnapshotStore(disk, "/snap", IDENTITY, Inline(SegmentIO(disk, "/snap")), lambda: None)
    assert isinstance(error_of(write(store, 5, *(bytes(3_000) for _ in range(4)))), OSError)
    assert disk.used() == 0


def test_a_removed_directory_fails_a_snapshot_and_not_the_node(tmp_path: Path) -> None:
    place = tmp_path / "snap"
    place.mkdir()
    store, _ = store_in(place)
    place.rmdir()
    assert isinstance(error_of(write(store, 5, b"lost")), FileNotFoundError)


def test_what_cannot_be_read_back_does_not_take_the_place_of_what_can(tmp_path: Path) -> None:
    """Only a readable snapshot may be believed: then the log behind it is released."""
    store, runner = store_in(tmp_path)
    write(store, 5, b"old")
    perform = runner.io.perform

    def damage(operation) -> None:
        perform(operation)
        if isinstance(operation, Write) and b"more" in operation.buffers:
            perform(Write(operation.name, operation.offset + operation.size - 1, (b"?",), 1))

    with patch.object(SegmentIO, "perform", lambda _, operation: damage(operation)):
        writer = write(store, 9, b"head", b"more")
    assert "verification after writing failed: bad chunk" in str(error_of(writer))
    assert [path.name for path in tmp_path.iterdir()] == ["000000-0000000000000005.snap"]
    assert read_all(tmp_path) == [b"old"]


def test_a_chunk_that_a_start_would_refuse_fails_when_it_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node cannot start from a snapshot that has an oversized chunk."""
    monkeypatch.setattr("node.storage.snapshots.SNAPSHOT_CHUNK_BYTES_MAX", 1000)
    store, _ = store_in(tmp_path)
    assert error_of(write(store, 5, b"x" * 1000)) is None
    assert error_of(write(store, 9, b"x" * 1001)) is not None
    assert read_all(tmp_path) == [b"x" * 1000]


def test_a_chunk_counts_as_queued_until_the_runner_has_written_it(tmp_path: Path) -> None:
    store, runner = store_in(tmp_path)
    writer = store.begin(GROUP, LogStart(Index(5), Term(3)), MEMBERS)
    with patch.object(runner, "run") as held:
        writer.write(bytes(100))
        writer.write(bytes(50))
    queued = [writer.queued_bytes]
    for call in held.call_args_list:
        runner.run(*call.args)
        queued.append(writer.queued_bytes)
    assert queued == [108 + 58, 58, 0], "a chunk has 8 bytes of length and CRC"


def test_a_large_snapshot_is_synced_as_it_grows(tmp_path: Path) -> None:
    """The log's next fsync would have to wait for all that is not on the disk yet."""
    store, runner = store_in(tmp_path)
    perform, waiting = runner.io.perform, [0]

    def watch(operation) -> None:
        perform(operation)
        if isinstance(operation, Write):
            waiting.append(waiting[-1] + operation.size)
        elif isinstance(operation, Sync):
            waiting.append(0)

    with patch.object(SegmentIO, "perform", lambda _, operation: watch(operation)):
        write(store, 5, *(bytes(1 << 20) for _ in range(9)))
    assert SYNC_BYTES <= max(waiting) < SYNC_BYTES + (1 << 20)
    assert waiting[-1] == 0
    assert store.newest(GROUP, NOTHING) is not None


def test_the_thread_rests_after_a_sync_for_as_long_as_that_took(tmp_path: Path) -> None:
    """So a snapshot takes at most half of the disk's time."""
    clock, rests = [0.0], list[float]()

    def take_time(_: SegmentIO, operation) -> None:
        clock[0] += 0.5 if isinstance(operation, Sync) else 1

    thread = OperationThread(SegmentIO(OsFilesystem(), str(tmp_path)))
    with (
        patch.object(SegmentIO, "perform", take_time),
        patch("node.storage.snapshots.time", SimpleNamespace(monotonic=lambda: clock[0])),
        patch.object(thread._closing, "wait", rests.append),
    ):
        thread.run([Create("a"), Sync("a"), Unlink("a")], None)
        finish(thread)
    assert rests == [0.5]


def finish(thread: OperationThread) -> None:
    """Wait for the queue, and for what its callbacks queue; then end the thread."""
    ended = threading.Event()
    thread.run([], lambda _: thread.run([], lambda _: ended.set()))
    assert ended.wait(30)
    thread.close()


@pytest.mark.parametrize("error", [MemoryError(), ValueError("a bug"), OSError(errno.EIO, "disk")])
@pytest.mark.parametrize("step", [(SegmentIO, "perform"), (OsFilesystem, "open_read")])
def test_whatever_fails_on_the_thread_is_reported_and_the_thread_goes_on(
    tmp_path: Path, step: tuple[type, str], error: Exception
) -> None:
    """It fails while it writes, or while it reads back what it wrote."""
    thread = OperationThread(SegmentIO(OsFilesystem(), str(tmp_path)))
    store = SnapshotStore(OsFilesystem(), str(tmp_path), IDENTITY, thread, lambda: None)
    with patch.object(*step, side_effect=error):
        writer = write(store, 5, b"head")
        ended = threading.Event()
        thread.run([], lambda _: thread.run([], lambda _: ended.set()))
        assert ended.wait(30), "the thread lives"
    assert error_of(writer) is error
    writer = write(store, 9, b"head")
    finish(thread)
    assert error_of(writer) is None


def test_the_thread_writes_in_the_background_and_reports_errors(tmp_path: Path) -> None:
    filesystem = OsFilesystem()
    (tmp_path / "good").mkdir()
    thread = OperationThread(SegmentIO(filesystem, str(tmp_path / "good")))
    ended: list[bool] = []
    store = SnapshotStore(
        filesystem, str(tmp_path / "good"), IDENTITY, thread, lambda: ended.append(True)
    )
    writer = write(store, 5, b"head")
    finish(thread)
    assert ended == [True]
    assert error_of(writer) is None
    broken = OperationThread(SegmentIO(filesystem, str(tmp_path / "absent")))
    failing = SnapshotStore(filesystem, str(tmp_path / "good"), IDENTITY, broken, lambda: None)
    writer = write(failing, 9, b"head")
    finish(broken)
    assert isinstance(error_of(writer), OSError)
