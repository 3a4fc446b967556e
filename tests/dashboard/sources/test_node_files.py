"""The microscope against a real log, and the node_files against /proc: what is shown is what is there."""

import os
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from dashboard.presenter.pages.wal import Tail
from dashboard.presenter.view import Sought
from dashboard.sources.microscope import Microscope
from dashboard.sources.node_files import read_node_files
from node.kv import commands
from node.status.metrics import WalSnapshot
from tests.support.frames import frame_of, node_frame
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, SyncPolicy, batch_record
from wal.driver import InlineDriver
from wal.frame import FRAME_BYTES_MIN
from wal.tools.survey import walk

SMALL = SyncPolicy(segment_bytes=64 << 10, fill_step_bytes=16 << 10)


@pytest.fixture
def log(tmp_path: Path):
    directory = tmp_path / "n2" / "wal"
    directory.parent.mkdir()
    options = OpenOptions(SMALL, InlineDriver)
    opened, _ = Log.open(OsFilesystem(), str(directory), LogIdentity(bytes(16), 2), options)
    yield opened
    opened.abort()


def append(log: Log, index: int, entries: list[bytes]) -> None:
    log.append([batch_record(0, 7, index, entries)]).wait()


def status_of(log: Log, unsynced: int = 0):
    part = node_frame(2)
    end = log.stats().head
    wal = WalSnapshot(head_position=end + unsynced, durable_position=end, unsynced_bytes=unsynced)
    return frame_of(replace(part, snapshot=replace(part.snapshot, wal=wal)))


def put(key: bytes) -> bytes:
    return commands.encode(commands.put(key, b"v"), 1, 1, 1)


def indexes(sight) -> list[int]:
    return [index for frame in sight.frames for index, _ in frame.decoded.actions if index]


def test_the_microscope_shows_the_frames_that_a_survey_finds(log, tmp_path):
    append(log, 1, [b"one", b"two"])
    append(log, 3, [b"three" * 100])
    sight = Microscope(2, tmp_path).read()
    found = [s for s in walk(OsFilesystem(), str(tmp_path / "n2" / "wal")) if s.header is not None]
    assert [frame.decoded.sight for frame in sight.frames] == [
        s._replace(frame=None) for s in found
    ]
    assert [(at, x.template) for at, x in sight.frames[-2].decoded.actions] == [
        (1, "data one"),
        (2, "data two"),
    ]
    assert b"three" in sight.frames[-1].content
    assert not sight.tail.is_bad


def test_the_microscope_follows_a_log_that_grows(log, tmp_path):
    microscope = Microscope(2, tmp_path)
    log.flush().wait()
    append(log, 1, [b"one"])
    before = microscope.read()
    append(log, 2, [b"two"])
    after = microscope.read()
    assert after.frames[: len(before.frames) - 1] == before.frames[:-1]
    assert after.frames[-2].content == before.frames[-1].content
    assert (before.frames[-1].decoded.fsync, after.frames[-2].decoded.fsync) == (None, 2)
    assert len(after.frames) > len(before.frames)
    assert after.frames_total == len(after.frames)


def test_the_microscope_stops_where_the_nodes_status_ends(log, tmp_path):
    append(log, 1, [b"one"])
    status = status_of(log)
    append(log, 2, [b"two"])
    microscope = Microscope(2, tmp_path)
    sight = microscope.read(status)
    assert b"one" in sight.frames[-1].content
    assert sight.frames[-1].decoded.fsync
    assert sight.tail == Tail("newer frames")
    assert b"two" in microscope.read().frames[-1].content


def test_a_torn_tail_is_marked(log, tmp_path):
    append(log, 1, [b"one"])
    append(log, 2, [b"two" * 500])
    sight = Microscope(2, tmp_path).read()
    last = sight.frames[-1].decoded.sight
    path = tmp_path / "n2" / "wal" / sight.segment
    with path.open("r+b") as file:
        file.seek((last.position & 0xFFFF_FFFF) + FRAME_BYTES_MIN + 700)
        file.write(bytes(800))
    torn = Microscope(2, tmp_path).read()
    assert torn.tail.is_bad
    assert "TORN" in torn.tail.words
    assert "body CRC" in torn.tail.words
    assert torn.end == last.position


@pytest.mark.parametrize("damaged", [1, 2, 3])
@pytest.mark.parametrize(("was_open", "unsynced"), [(False, 0), (True, 0), (False, 144)])
def test_damage_in_the_log_of_a_running_node_is_shown_with_all_later_entries(
    log, tmp_path, damaged, was_open, unsynced
):
    for index in (1, 2, 3):
        append(log, index, [b"entry"])
    microscope = Microscope(2, tmp_path)
    position = microscope.read(status_of(log)).frames[damaged - 4].decoded.sight.position
    with (tmp_path / "n2/wal/00000001.wal").open("r+b") as file:
        file.seek((position & 0xFFFF_FFFF) + FRAME_BYTES_MIN + 5)
        file.write(b"?")
    microscope = microscope if was_open else Microscope(2, tmp_path)
    sight = microscope.read(status_of(log, unsynced))
    assert sight.damage.position == position
    assert "being written" not in sight.tail.words
    append(log, 4, [b"entry"])
    assert indexes(microscope.read(status_of(log))) == [x for x in (1, 2, 3, 4) if x != damaged]


@pytest.mark.parametrize("sought", [Sought(0, 108), Sought(0, key=b"key/108")])
def test_the_microscope_stays_at_a_sought_entry_of_an_older_segment(log, tmp_path, sought):
    def write(first: int, last: int) -> None:
        for base in range(first, last, 10):
            append(log, base, [put(b"key/%d" % index) for index in range(base, base + 10)])

    write(1, 3_000)
    microscope = Microscope(2, tmp_path)
    assert 108 not in indexes(microscope.read())
    before = microscope.read(sought=sought)
    assert [index for index, _ in before.frames[before.chosen(0)].decoded.actions] == [108]
    write(3_001, 6_000)
    assert microscope.read(sought=sought).frames == before.frames
    assert 5_991 in indexes(microscope.read())


def test_an_entry_that_comes_later_is_found_then(log, tmp_path):
    append(log, 1, [put(b"a")])
    microscope, sought = Microscope(2, tmp_path), Sought(0, key=b"b")
    assert microscope.read(sought=sought).found is None
    append(log, 2, [put(b"b")])
    assert microscope.read(sought=sought).found is not None


def test_a_list_in_which_the_user_has_moved_stays(log, tmp_path):
    append(log, 1, [b"one"])
    microscope = Microscope(2, tmp_path)
    microscope.read()
    append(log, 2, [b"two"])
    assert indexes(microscope.read(is_held=True)) == [1]


def test_what_is_not_there_is_said(tmp_path):
    assert "No such file" in Microscope(7, tmp_path).read().problem
    (tmp_path / "n1" / "wal").mkdir(parents=True)
    assert "no segment" in Microscope(1, tmp_path).read().problem


@pytest.mark.linux
def test_the_dossier_lists_the_threads_that_proc_lists(log, tmp_path):
    stop = threading.Event()
    thread = threading.Thread(target=stop.wait, name="waits")
    thread.start()
    try:
        before = set(os.listdir("/proc/self/task"))
        node_files = read_node_files(2, os.getpid(), tmp_path)
        after = set(os.listdir("/proc/self/task"))
        # A thread of an earlier test may end only now.
        assert 2 <= len(before & after) <= len(node_files.threads) <= len(before | after)
    finally:
        stop.set()
        thread.join()
    names = dict(node_files.files)
    assert names["wal/00000001.wal"] == (tmp_path / "n2/wal/00000001.wal").stat().st_size


@pytest.mark.linux
def test_a_thread_that_ends_while_the_dossier_is_read_hides_no_other(tmp_path, monkeypatch):
    read_text = Path.read_text
    ended = Path(f"/proc/{os.getpid()}/task/{os.getpid()}/stat")

    def read(path: Path, *arguments, **options) -> str:
        if path == ended:
            raise ProcessLookupError
        return read_text(path, *arguments, **options)

    stop = threading.Event()
    thread = threading.Thread(target=stop.wait)
    thread.start()
    try:
        monkeypatch.setattr(Path, "read_text", read)
        assert read_node_files(2, os.getpid(), tmp_path).threads
    finally:
        stop.set()
        thread.join()


def test_the_files_of_an_unknown_process_are_empty(tmp_path):
    node_files = read_node_files(9, None, tmp_path)
    assert (node_files.threads, node_files.files, node_files.log) == ((), (), ())
