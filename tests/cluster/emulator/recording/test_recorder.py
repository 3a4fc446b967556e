"""A recording: what is written is read back, bounded, and survives what happens to it."""

import errno
import os
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import mkdtemp

import pytest

import cluster.emulator.recording.writer
from cluster.common.exits import CommandError, Exit
from cluster.emulator.recording.reader import Recording, list_recordings
from cluster.emulator.recording.schema import (
    CHAIN_MAX,
    FRAME_BYTES_MAX,
    PAGE_BYTES,
    RECORDING_FILE,
    RunHeader,
    compress,
)
from cluster.emulator.recording.writer import Recorder, delete_runs
from cluster.emulator.status.events import EVENTS_MAX, Event
from cluster.emulator.status.messages import MessageRecord
from tests.support.children import child_process
from tests.support.waiting import wait_until

HEADER = RunHeader("0" * 32, "deck", 1, 99, 1_000)
BOUND = 16 << 20


class Story:
    """Frames and events of a made-up cluster, handed to a recorder."""

    def __init__(self, frame, recorder):
        self.frame = replace(frame, events=())
        self.recorder = recorder
        self.frames = []
        self.events = []
        self.rng = random.Random(7)

    def event(self, kind, unix_ms):
        event = Event(len(self.events) + 1, unix_ms, "user", kind, 2, f"n2 {kind}", "exit -9")
        self.events.append(event)
        return event

    def tell(self, count, *, happens=()):
        """Record `count` frames; before those whose number is in `happens` an event."""
        for number in range(count):
            last = self.frames[-1] if self.frames else self.frame
            moment = last.unix_ms + 100
            new = [self.event("killed", moment - 1)] if number in happens else []
            nodes = tuple(self.moved(part) for part in last.nodes)
            shown = tuple(self.events[-EVENTS_MAX:])
            frame = replace(
                last, sequence=last.sequence + 3, unix_ms=moment, nodes=nodes, events=shown
            )
            self.frames.append(frame)
            while not self.recorder.record(frame.encode(), new):
                threading.Event().wait(0.001)

    def finish(self, count, *, happens=()):
        """Record the last `count` frames, and close the recorder."""
        self.tell(count, happens=happens)
        self.recorder.close()
        return self

    def moved(self, part):
        group = part.snapshot.groups[0]
        step = self.rng.randrange(50)
        group = replace(group, commit=group.commit + step, last=group.last + step)
        snapshot = replace(part.snapshot, groups=(group,), uptime_ns=part.snapshot.uptime_ns + 1)
        process = replace(part.process, last_log=(self.rng.randbytes(150).hex(),))
        return replace(part, process=process, snapshot=snapshot, snapshot_age_ms=step)


@pytest.fixture
def place(tmp_path):
    return tmp_path / "recording"


@pytest.fixture
def begin(healthy_frame, place):
    """Begin a recording in the place."""
    stories = []

    def make(header=HEADER, bytes_max=BOUND):
        story = Story(healthy_frame, Recorder(place, header, bytes_max))
        stories.append(story)
        return story

    yield make
    for story in stories:
        story.recorder.close()


def frames_in(*where):
    with Recording.open(*where) as recording:
        return list(recording.frames_since(0))


# --- there and back -------------------------------------------------------------------


@pytest.mark.long(1, core=True)
def test_frames_and_events_come_back_as_they_were(begin, tmp_path, place):
    story = begin().finish(2 * CHAIN_MAX + 7, happens={0, 3, 60})
    with Recording.open(tmp_path) as recording:
        assert list(recording.frames_since(0)) == story.frames
        assert recording.events() == tuple(story.events)
        assert recording.latest() == story.frames[-1]
        assert recording.span() == (story.frames[0].unix_ms, story.frames[-1].unix_ms)
        assert len(recording) == len(story.frames)
    for same in (place, place / RECORDING_FILE):
        with Recording.open(same) as recording:
            assert len(recording) == len(story.frames)


@pytest.mark.long(1, core=True)
def test_any_moment_is_found_at_once(begin, tmp_path):
    story = begin().finish(3 * CHAIN_MAX, happens={20, 90})
    with Recording.open(tmp_path) as recording:
        order = list(range(len(story.frames)))
        random.Random(3).shuffle(order)
        for at in order[:60]:
            wanted = story.frames[at]
            assert recording.frame_at(wanted.unix_ms) == wanted
            assert recording.frame_at(wanted.unix_ms + 99) == wanted
        assert recording.frame_at(story.frames[0].unix_ms - 1) is None
        part = list(recording.frames(story.frames[5].unix_ms, story.frames[9].unix_ms))
        assert part == story.frames[5:10]
        assert list(recording.frames_since(story.frames[-3].sequence)) == story.frames[-2:]


def test_a_recording_is_read_while_it_is_written(begin, tmp_path):
    story = begin()
    story.tell(5)
    assert wait_until(lambda: list_recordings(tmp_path))
    with Recording.open(tmp_path) as recording:
        for _ in range(3):
            story.tell(5, happens={1})
            last = story.frames[-1].sequence

            def caught_up(last=last):
                frame = recording.latest()
                return frame is not None and frame.sequence == last

            assert wait_until(caught_up)
        assert list(recording.frames_since(0)) == story.frames
        assert recording.events() == tuple(story.events)


def test_any_sqlite_tool_can_ask_what_happened(begin, place):
    begin().finish(20, happens={4, 9})
    with closing(sqlite3.connect(place / RECORDING_FILE)) as database:
        query = "SELECT name, node, text FROM events JOIN runs ON run = id WHERE kind = 'killed'"
        assert database.execute(query).fetchall() == [("deck", 2, "n2 killed")] * 2


def test_a_copy_of_the_file_alone_has_what_happened_seconds_before(
    begin, tmp_path, place, monkeypatch
):
    monkeypatch.setattr(cluster.emulator.recording.writer, "_SETTLE_EVENTS_S", 0)
    story = begin()
    story.tell(5, happens={4})

    def copied_events():
        with suppress(CommandError, FileNotFoundError):  # the recorder may not be ready
            shutil.copy(place / RECORDING_FILE, copy := Path(mkdtemp(dir=tmp_path), "copy.db"))
            with Recording.open(copy) as recording:
                return list(recording.events())

    wait_until(lambda: copied_events() == story.events)
    assert (place / RECORDING_FILE).stat().st_mode & 0o077 == 0


# --- bounds ---------------------------------------------------------------------------


@pytest.mark.long(3)
def test_the_oldest_goes_and_the_bound_holds(begin, tmp_path, place):
    bound = 512 << 10
    story = begin(bytes_max=bound)
    for _ in range(20):
        story.tell(50, happens={4})
        files = (place / RECORDING_FILE, place / f"{RECORDING_FILE}-wal")
        assert sum(path.stat().st_size for path in files if path.exists()) <= bound
    story.recorder.close()
    with Recording.open(tmp_path) as recording:
        kept = list(recording.frames_since(0))
        assert 100 < len(kept) < 900
        assert kept == story.frames[-len(kept) :]
        assert recording.events()[-1] == story.events[-1]
        for frame in kept[:: len(kept) // 5]:
            assert recording.frame_at(frame.unix_ms) == frame


def test_the_runs_of_a_cluster_are_told_apart_and_the_oldest_goes_first(begin, tmp_path):
    for run in range(1, 4):
        begin(replace(HEADER, started_unix_ms=run)).finish(10 * run)
    assert [run.number for run in list_recordings(tmp_path)] == [1, 2, 3]
    for run in (1, 2, 3):
        with Recording.open(tmp_path, run) as recording:
            assert len(recording) == 10 * run
    with Recording.open(tmp_path) as newest:
        assert newest.header.started_unix_ms == 3
    with pytest.raises(CommandError, match="no run 4; there are 3") as caught:
        Recording.open(tmp_path, 4)
    assert caught.value.exit_code is Exit.UNKNOWN
    begin(replace(HEADER, started_unix_ms=4), bytes_max=1 << 10).finish(10)
    assert [run.header.started_unix_ms for run in list_recordings(tmp_path)] == [4]


@pytest.mark.long(3)
def test_deleted_runs_give_their_room_back_while_the_next_one_is_written(begin, tmp_path, place):
    begin().finish(300)
    size = (place / RECORDING_FILE).stat().st_size
    story = begin(replace(HEADER, supervisor_pid=100))
    story.tell(20)
    delete_runs(place / RECORDING_FILE, 1)
    story.finish(20)
    assert (place / RECORDING_FILE).stat().st_size < size / 2
    with Recording.open(tmp_path, 1) as recording:
        assert list(recording.frames_since(0)) == story.frames
        assert recording.damage == ()


@pytest.mark.long(10)
def test_a_reader_passes_over_frames_that_were_deleted_meanwhile(begin, tmp_path):
    story = begin(bytes_max=256 << 10)
    story.tell(60)
    assert wait_until(lambda: list_recordings(tmp_path))
    with Recording.open(tmp_path) as recording:
        assert wait_until(lambda: len(recording) == 60)
        frames = recording.frames_since(0)
        assert next(frames) == story.frames[0]
        story.finish(1_000)
        assert len(list(frames)) < 59
        assert recording.latest() == story.frames[-1]


# --- damage ---------------------------------------------------------------------------

ENDLESS = """
import sys
from pathlib import Path
from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder
recorder = Recorder(Path(sys.argv[1]), RunHeader("0", "deck", 1, 99, 1), 1 << 20)
number = 0
while True:
    frame = {"unix_ms": number, "sequence": number + 1, "events": [], "text": "x" * (number % 3000)}
    number += recorder.record(frame, ())
    if number == 200:
        print("go on", flush=True)
"""


@pytest.mark.long(1, core=True)
def test_a_killed_recorder_leaves_a_whole_file_and_the_next_one_goes_on(begin, tmp_path, place):
    with child_process(
        [sys.executable, "-c", ENDLESS, str(place)], stdout=subprocess.PIPE
    ) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == b"go on\n"
        writer.send_signal(signal.SIGKILL)
    with Recording.open(tmp_path) as recording:
        assert recording.damage == ()
        assert len(recording) >= 100
    story = begin().finish(5)
    assert [run.number for run in list_recordings(tmp_path)] == [1, 2]
    assert frames_in(tmp_path) == story.frames


def change(place, query, *parameters):
    with closing(sqlite3.connect(place / RECORDING_FILE)) as database, database:
        database.execute(query, parameters)


@pytest.mark.long(3)
def test_a_damaged_frame_costs_at_most_those_that_were_compressed_after_it(begin, tmp_path, place):
    story = begin().finish(103)
    bomb = compress(b"\xdb\x7f\xff\xff\xff" + bytes(4 * FRAME_BYTES_MAX), b"")
    for key, data in ((52, b"rubbish"), (100, bomb)):
        change(place, "UPDATE frames SET data = ?, base = NULL WHERE id = ?", data, key)
    assert frames_in(tmp_path) == story.frames[:51] + story.frames[100:]


@pytest.mark.long(1)
def test_of_a_damaged_file_the_rest_is_shown_and_the_damage_named(begin, tmp_path, place):
    begin().finish(300)
    whole = bytearray((place / RECORDING_FILE).read_bytes())
    frame_pages = [at for at in range(12 * PAGE_BYTES, len(whole), PAGE_BYTES) if whole[at] == 0x0D]
    begin_of_page = frame_pages[len(frame_pages) // 2]
    whole[begin_of_page : begin_of_page + PAGE_BYTES] = b"?" * PAGE_BYTES
    (place / RECORDING_FILE).write_bytes(whole)
    with Recording.open(tmp_path) as recording:
        assert "recording.db: " in recording.damage[0]
        kept = list(recording.frames_since(0))
        assert 200 < len(kept) < 300
    (place / RECORDING_FILE).write_bytes(whole[: 2 * PAGE_BYTES])
    with pytest.raises(CommandError, match=r"recording\.db: database disk image is malformed"):
        Recording.open(tmp_path)


def test_a_newer_version_is_refused_and_a_foreign_file_named(begin, tmp_path, place):
    begin().finish(1)
    change(place, "PRAGMA user_version = 4")
    with pytest.raises(CommandError, match="version 4 is newer than 3") as caught:
        Recording.open(tmp_path)
    assert caught.value.exit_code is Exit.UNFIT
    change(place, "PRAGMA application_id = 5")
    with pytest.raises(CommandError, match="not a raftdeck recording") as caught:
        Recording.open(tmp_path)
    assert caught.value.exit_code is Exit.USAGE
    (place / RECORDING_FILE).write_bytes(b"#!/bin/sh\necho hello, this is no recording\n" * 20)
    with pytest.raises(CommandError, match=r"recording\.db: not a raftdeck recording") as caught:
        Recording.open(tmp_path)
    assert caught.value.exit_code is Exit.USAGE


def test_a_recorder_sets_a_file_aside_that_is_no_recording(begin, tmp_path, place):
    place.mkdir()
    (place / RECORDING_FILE).write_bytes(b"rubbish" * 999)
    story = begin().finish(5)
    assert "not recorded: file is not a database" in story.recorder.news()
    assert story.recorder.news() == "recording resumed: 1 frames are missing"
    assert (place / "unreadable.db").read_bytes() == b"rubbish" * 999
    assert frames_in(tmp_path) == story.frames[1:]


def test_where_nothing_is_recorded_that_is_said(tmp_path, place):
    for _ in range(2):
        with pytest.raises(CommandError, match="nothing is recorded") as caught:
            Recording.open(tmp_path)
        assert caught.value.exit_code is Exit.UNKNOWN
        place.mkdir(exist_ok=True)
        (place / RECORDING_FILE).touch()


# --- a disk that fails ----------------------------------------------------------------


def test_a_failing_disk_is_counted_told_once_and_tried_again(begin, tmp_path, place, monkeypatch):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    place.write_text("a file where the directory should be")
    story = begin()
    story.tell(5, happens={1})
    assert wait_until(lambda: story.recorder.failures >= 5)
    assert not story.recorder.works
    assert "not recorded: File exists: " in story.recorder.news()
    assert story.recorder.news() is None
    place.unlink()
    story.finish(5)
    assert story.recorder.works
    assert story.recorder.news() == "recording resumed: 5 frames are missing"
    with Recording.open(tmp_path) as recording:
        kept = list(recording.frames_since(0))
        assert [f.sequence for f in kept] == [f.sequence for f in story.frames[5:]]
        assert recording.events() == tuple(story.events), "an event that had to wait is not lost"


def _frames_of(data_dir):
    """Count the frames that are recorded so far; 0 while there is no recording."""
    try:
        return len(frames_in(data_dir))
    except CommandError:
        return 0


def test_a_file_that_goes_while_sqlite_writes_is_called_removed(
    begin, tmp_path, place, monkeypatch
):
    story = begin()
    story.tell(1)
    assert wait_until(lambda: _frames_of(tmp_path) == 1)

    def lost(self, database, frame):
        shutil.rmtree(place)
        raise sqlite3.OperationalError("disk I/O error")

    monkeypatch.setattr(cluster.emulator.recording.writer._Writer, "_insert", lost)
    story.finish(1)
    assert "not recorded: the file was removed or replaced" in story.recorder.news()


def test_a_removed_file_is_created_again(begin, tmp_path, place, monkeypatch):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    story = begin()
    story.tell(3)
    assert wait_until(lambda: _frames_of(tmp_path) == 3)
    shutil.rmtree(place)
    story.finish(5)
    assert "not recorded: the file was removed or replaced" in story.recorder.news()
    assert frames_in(tmp_path)[-1] == story.frames[-1]


def test_an_older_copy_that_replaces_the_file_is_noticed_and_gets_a_run_of_its_own(
    begin, tmp_path, place, monkeypatch
):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    earlier = begin().finish(3)
    copy = (place / RECORDING_FILE).read_bytes()
    shutil.rmtree(place)
    story = begin(replace(HEADER, supervisor_pid=100))
    story.tell(3)
    assert wait_until(lambda: _frames_of(tmp_path) == 3)
    for path in place.iterdir():
        path.unlink()
    (place / RECORDING_FILE).write_bytes(copy)
    story.finish(5)
    assert "not recorded: the file was removed or replaced" in story.recorder.news()
    assert [run.header.supervisor_pid for run in list_recordings(tmp_path)] == [99, 100]
    assert frames_in(tmp_path, 1) == earlier.frames
    with Recording.open(tmp_path) as recording:
        assert recording.latest() == story.frames[-1]


def test_a_file_that_lost_its_log_is_begun_again(begin, tmp_path, place, monkeypatch):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    story = begin()
    story.tell(3)
    assert wait_until(lambda: _frames_of(tmp_path) == 3)
    (place / f"{RECORDING_FILE}-wal").unlink()
    story.finish(5)
    with Recording.open(tmp_path) as recording:
        assert recording.latest() == story.frames[-1]


def test_a_flipped_bit_in_a_text_costs_no_more_than_that_text(begin, tmp_path, place):
    begin().finish(3, happens={1, 2})
    path = place / RECORDING_FILE
    path.write_bytes(path.read_bytes().replace(b"n2 killed", b"n2 \xebilled", 1))
    with Recording.open(tmp_path) as recording:
        assert {event.text for event in recording.events()} == {"n2 \ufffdilled", "n2 killed"}


def test_a_flipped_bit_in_the_tables_is_reported_and_a_new_file_is_begun(begin, tmp_path, place):
    begin().finish(3)
    path = place / RECORDING_FILE
    damaged = path.read_bytes().replace(b"tableeventsevents", b"table\xe5ventsevents")
    path.write_bytes(damaged)
    with pytest.raises(CommandError):
        Recording.open(tmp_path)
    again = begin(replace(HEADER, supervisor_pid=100)).finish(3)
    assert (place / "unreadable.db").read_bytes() == damaged
    with Recording.open(tmp_path) as recording:
        assert recording.latest() == again.frames[-1]


def test_a_disk_that_stays_full_costs_nothing_of_what_was_recorded_before(
    begin, tmp_path, monkeypatch
):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    story = begin().finish(10)

    def full(self, database, frame):
        database.execute("DELETE FROM frames")
        raise sqlite3.OperationalError("database or disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(cluster.emulator.recording.writer._Writer, "_insert", full)
        again = begin().finish(60)
    assert again.recorder.failures == 60
    assert "not recorded: database or disk is full" in again.recorder.news()
    assert frames_in(tmp_path) == story.frames


@pytest.mark.long(1)
def test_a_disk_that_is_full_now_and_then_is_not_told_of_for_ever(begin, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster.emulator.recording.writer, "RETRY_S", 0.0)
    real, turn = cluster.emulator.recording.writer._Writer._insert, iter(range(10_000))

    def moody(self, database, frame):
        real(self, database, frame)
        if next(turn) % 3 == 2:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), "somewhere")

    monkeypatch.setattr(cluster.emulator.recording.writer._Writer, "_insert", moody)
    story = begin().finish(200)
    assert story.recorder.failures == 66
    told = [words for _ in range(100) if (words := story.recorder.news())]
    about_the_disk = [words for words in told if "gaps in" not in words]
    assert len(about_the_disk) == cluster.emulator.recording.writer.NEWS_MAX
    assert frames_in(tmp_path) == [frame for at, frame in enumerate(story.frames) if at % 3 != 2]


def test_a_disk_that_hangs_delays_nothing_else(begin, place, monkeypatch):
    monkeypatch.setattr(cluster.emulator.recording.writer, "CLOSE_S", 0.05)
    story = begin()
    gate = threading.Event()
    story.recorder._writer.write = lambda *_: gate.wait(20)
    frame = story.frame.encode()
    taken = [story.recorder.record(frame, ()) for _ in range(100)]
    assert not taken[-1]
    assert story.recorder.dropped > 0
    assert "the disk is too slow" in story.recorder.news()
    story.recorder.close()
    gate.set()


# --- messages -------------------------------------------------------------------------


def vote_at(sequence, unix_ms, fate="under way"):
    ends = {"sender": "n1", "receiver": "n2"}
    return MessageRecord(sequence=sequence, at_us=unix_ms * 1000, kind="Vote", fate=fate, **ends)


def test_messages_come_back_with_their_last_fates_and_damage_is_a_gap(begin, tmp_path, place):
    story = begin()
    for messages in ([vote_at(1, 10), vote_at(2, 20)], [vote_at(1, 10, "lost"), vote_at(3, 30)]):
        assert story.recorder.record(story.frame.encode(), [], messages=messages)
    story.recorder.close()
    with Recording.open(tmp_path) as recording:
        assert recording.messages(10, 20) == [vote_at(1, 10, "lost"), vote_at(2, 20)]
        change(place, "UPDATE messages SET data = x'00ff' WHERE id = 1")
        assert [record.kind for record in recording.messages(15)] == ["gap", "Vote"]


def test_version_2_has_no_messages_and_keeps_its_runs_when_a_writer_adds_them(
    begin, tmp_path, place
):
    old = begin().finish(3, happens={1})
    change(place, "DROP TABLE messages")
    change(place, "PRAGMA user_version = 2")
    with Recording.open(tmp_path) as recording:
        assert (list(recording.frames_since(0)), recording.messages()) == (old.frames, [])
    new = begin(replace(HEADER, supervisor_pid=100))
    assert new.recorder.record(new.frame.encode(), [], messages=[vote_at(1, 10)])
    new.recorder.close()
    with Recording.open(tmp_path, 1) as first, Recording.open(tmp_path, 2) as second:
        assert (list(first.frames_since(0)), first.messages()) == (old.frames, [])
        assert second.messages() == [vote_at(1, 10)]
