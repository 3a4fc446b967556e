"""The sources: the live one over a real socket, the replaying one over a recording by script."""

import re
import threading
import time
from contextlib import closing
from dataclasses import replace
from typing import Any

import msgpack
import pytest
import zmq

from cluster.common.files.paths import FileLock, Holder, frames_path
from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RECORDING_FILE, RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.symbols import FAULTS
from cluster.emulator.supervisor.control import FRAME_STAMP
from dashboard.presenter.history import History, sample_of
from dashboard.presenter.pages.lab.effects import SETTLE_MS, changes_of
from dashboard.sources.live import NOT_RECORDED, LiveSource
from dashboard.sources.past import samples_of
from dashboard.sources.replay import ReplaySource
from dashboard.sources.timeline import Timeline
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.scenes import START_MS, frames_of
from tests.support.suites import first_by_default
from tests.support.waiting import wait_until


class Publisher:
    """A supervisor's frame socket."""

    def __init__(self, run_dir):
        self.context = zmq.Context()
        self.socket = self.context.socket(zmq.XPUB)
        self.socket.set(zmq.LINGER, 0)
        self.socket.bind(f"ipc://{frames_path(run_dir)}")

    def await_subscriber(self):
        assert self.socket.poll(10_000)
        self.socket.recv()

    def publish(self, frame):
        stamp = FRAME_STAMP.pack(frame.sequence, time.monotonic_ns() // 1_000_000)
        self.socket.send_multipart([b"frame", stamp, msgpack.packb(frame.encode())])

    def close(self):
        self.socket.close()
        self.context.term()


@pytest.fixture
def publisher(tmp_path_factory):
    import tempfile
    from pathlib import Path

    with tempfile.TemporaryDirectory(prefix="rd-") as place:
        made = Publisher(Path(place))
        yield made, Path(place)
        made.close()


def test_the_live_source_keeps_the_newest_frames_and_their_events(publisher):
    made, run_dir = publisher
    frames = frames_of("healthy", 3, end_ms=12_000)
    with closing(LiveSource(run_dir)) as source:
        made.await_subscriber()
        for frame in frames[::20]:
            made.publish(frame)
            assert wait_until(lambda frame=frame: source.latest() == frame)
        assert source.span() == (START_MS, START_MS + 12_000)
        assert source.at(START_MS + 4_500) == frames[40]
        assert source.at(START_MS - 1) is None
        assert [f.unix_ms for f in source.between(START_MS, START_MS + 9_000, 3_900)] == [
            START_MS + 2_000, START_MS + 6_000,
        ]  # fmt: skip
        assert [event.sequence for event in source.events()] == [1, 2, 3, 4, 5, 6]
        made.socket.send_multipart([b"frame", b"rubbish"])
        made.publish(frames[-1])
        assert wait_until(lambda: source.latest() == frames[-1])


@pytest.mark.long(1)
def test_a_supervisor_that_is_gone_is_told_and_nothing_spins(publisher):
    _, run_dir = publisher
    with closing(LiveSource(run_dir)) as source:
        assert wait_until(lambda: source.problem)
        assert "gone" in str(source.problem)
        before = time.process_time()
        threading.Event().wait(0.5)
        assert time.process_time() - before < 0.25


def record(data_dir, frames, *, pid=99):
    """Write a recording as the supervisor `pid` would have."""
    header = RunHeader("0" * 32, "demo", 1, pid, START_MS)
    recorder = Recorder(data_dir / RECORDING_DIRECTORY, header, 16 << 20)
    told = 0
    for frame in frames:
        new = [event for event in frame.events if event.sequence > told]
        while not recorder.record(frame.encode(), new):
            threading.Event().wait(0.001)
        told = frame.events[-1].sequence if frame.events else told
    recorder.close()


@pytest.fixture
def held(publisher, tmp_path):
    """A run directory whose lock says where the data is."""
    made, run_dir = publisher
    lock = FileLock(run_dir)
    assert lock.acquire(Holder(99, "demo", "0" * 32, str(run_dir), str(tmp_path)))
    yield made, run_dir, tmp_path
    lock.release()


def attached(made, run_dir, first):
    source = LiveSource(run_dir)
    made.await_subscriber()
    made.publish(first)
    assert wait_until(lambda: source.latest() == first)
    return source


@pytest.mark.long(1, core=True)
def test_who_comes_late_looks_back_into_the_recording(held):
    made, run_dir, data_dir = held
    frames = frames_of("frozen", 3, end_ms=20_000)
    record(data_dir, frames[:160])
    with closing(
        attached(made, run_dir, replace(frames[150], events=frames[150].events[-1:]))
    ) as source:
        assert wait_until(lambda: (source.span() or (0, 0))[0] == START_MS)
        assert wait_until(
            lambda: [event.sequence for event in source.events()] == [1, 2, 3, 4, 5, 6]
        )
        for ms in (0, 4_950, 9_000, 14_900):
            assert source.at(START_MS + ms) == frames[ms // 100]
        assert source.at(START_MS + 15_000).sequence == frames[150].sequence
        assert source.at(START_MS - 1) is None
        moments = source.moments(START_MS + 14_700, START_MS + 15_000)
        assert moments == [START_MS + ms for ms in (14_800, 14_900, 15_000)]
        assert source.edge == "the recording begins here"
        timeline = Timeline(source)

        def has_past():
            timeline.collect()
            return timeline.history.at(START_MS) is not None

        assert wait_until(has_past)
        rate = timeline.history.commit_rate(0, START_MS + 9_000)
        assert rate == pytest.approx(6_120, rel=0.02), "charts have a past, too"
        assert timeline.event_moment(-1, FAULTS) == START_MS + 9_000
        made.publish(frames[170])
        assert wait_until(lambda: source.latest() == frames[170])
        assert len(list(source.between(START_MS, START_MS + 17_000))) == 151


@pytest.mark.long(3)
def test_older_frames_come_from_the_recording_up_to_a_limit(held, monkeypatch):
    made, run_dir, data_dir = held
    monkeypatch.setattr("dashboard.sources.live.NEWEST_MAX", 10)
    frames = frames_of("healthy", 3, end_ms=40_000)
    with closing(LiveSource(run_dir, back_ms=10_000)) as source:
        made.await_subscriber()
        for frame in frames[:200]:
            made.publish(frame)
            assert wait_until(lambda frame=frame: source.latest() == frame)
        assert source.span() == (START_MS + 19_000, START_MS + 19_900), "only what is in memory"
        record(data_dir, frames[:195])
        assert wait_until(lambda: source.span() == (START_MS + 9_900, START_MS + 19_900))
        assert "goes back" in source.edge
        assert source.moments(START_MS + 18_700, START_MS + 19_200) == [
            START_MS + ms for ms in range(18_800, 19_201, 100)
        ]
        assert source.at(START_MS + 10_000) == frames[100]
        assert source.at(START_MS + 9_000) is None


@pytest.mark.parametrize("recorded", first_by_default(["nothing", "another life", "rubbish"]))
def test_without_a_recording_of_this_life_it_is_said_how_far_time_goes(held, recorded):
    made, run_dir, data_dir = held
    frames = frames_of("healthy", 3)
    if recorded == "another life":
        record(data_dir, frames[:50], pid=7)
    elif recorded == "rubbish":
        (data_dir / RECORDING_DIRECTORY).mkdir()
        (data_dir / RECORDING_DIRECTORY / RECORDING_FILE).write_bytes(b"rubbish" * 99)
    with closing(attached(made, run_dir, frames[60])) as source:
        words = (
            "cannot be read: .*not a raftdeck recording" if recorded == "rubbish" else NOT_RECORDED
        )
        assert wait_until(lambda: re.search(words, source.edge)), source.edge
        assert source.span() == (frames[60].unix_ms, frames[60].unix_ms)


def test_after_a_restart_of_the_cluster_the_time_begins_again(held):
    made, run_dir, _ = held
    frames = frames_of("healthy", 3)
    with closing(attached(made, run_dir, frames[60])) as source:
        again = replace(frames[90], supervisor_pid=100, events=frames[90].events[:1])
        made.publish(again)
        assert wait_until(lambda: source.latest() == again)
        assert [event.sequence for event in source.events()] == [1]
        assert source.span() == (again.unix_ms, again.unix_ms)


class Script:
    """A recording in memory."""

    def __init__(self, frames):
        self._frames = frames
        self.decoded = 0
        self.closed = False

    def latest(self):
        return self._frames[-1]

    def frame_at(self, unix_ms):
        self.decoded += 1
        return next((f for f in reversed(self._frames) if f.unix_ms <= unix_ms), None)

    def frames(self, start_ms, end_ms):
        return (f for f in self._frames if start_ms <= f.unix_ms <= end_ms)

    def moments(self, start_ms, end_ms):
        return [f.unix_ms for f in self._frames if start_ms < f.unix_ms <= end_ms]

    def events(self):
        return self._frames[-1].events

    def span(self):
        return self._frames[0].unix_ms, self._frames[-1].unix_ms

    def close(self):
        self.closed = True


def test_live_scripted_and_replayed_sources_agree():
    frames = frames_of("frozen", 3, end_ms=12_000)
    script: Any = Script(frames)
    fake = FakeSource(frames, "replay")
    replay = ReplaySource(script)
    assert replay.kind == fake.kind == "replay"
    assert replay.latest() == fake.latest()
    assert replay.span() == fake.span()
    assert list(replay.events()) == list(fake.events())
    for ms in (-5, 0, 4_950, 12_000, 99_000):
        assert replay.at(START_MS + ms) == fake.at(START_MS + ms)
    stretch = (START_MS + 1_000, START_MS + 3_000)
    assert list(replay.between(*stretch)) == list(fake.between(*stretch))
    assert replay.moments(*stretch) == fake.moments(*stretch)
    script.decoded = 0
    assert len(list(replay.between(START_MS, START_MS + 10_000, 1_000))) == 10
    assert script.decoded == 10, "frames between the steps are not decoded"
    replay.close()
    assert script.closed


@pytest.mark.parametrize("next_kind", [TUNED, "killed"])
@pytest.mark.parametrize("start_ms", [1_050, 1_150, 1_250])
def test_a_thinned_history_keeps_the_only_frame_that_shows_the_effect_of_a_knob(
    start_ms, next_kind
):
    first_ms, end_ms = START_MS + start_ms, START_MS + 8_000
    events = (
        Event(1, first_ms, "user", TUNED, None, "sync policy: naive → group"),
        Event(2, first_ms + SETTLE_MS + 100, "user", next_kind, None, "writers: 64 → 1"),
    )
    frames = [replace(frame, events=events) for frame in frames_of("healthy", 3, end_ms=8_000)]
    script: Any = Script(frames)
    change, live = changes_of(events)[0], History(map(sample_of, frames))
    assert len(live.between(first_ms + SETTLE_MS, change.end_ms)) == 1

    replay = Timeline(ReplaySource(script))
    replay.seek(end_ms)
    attached_late = History(samples_of(script, START_MS, end_ms, threading.Event()))
    for history in (replay.history, attached_late):
        assert len(history) < len(live) / 2
        assert history.between(first_ms + SETTLE_MS, change.end_ms)
        assert change.after(history, end_ms) == change.after(live, end_ms)


def test_a_jump_to_an_election_shows_its_winner_even_if_the_status_came_late():
    frames = frames_of("election", 3)[100:120] + frames_of("healthy", 3)[120:]
    led = frames[20]
    early = Event(1, led.unix_ms - 150, "system", "leader", 2, "n2 elected leader", group=0)
    timeline = Timeline(FakeSource([replace(x, events=(early,)) for x in frames], "replay"))
    for start_ms, step in (frames[0].unix_ms, 1), (frames[-1].unix_ms, -1):
        timeline.seek(start_ms)
        assert timeline.event_moment(step, None) == led.unix_ms
    timeline.seek(led.unix_ms)
    assert [timeline.event_moment(step, None) for step in (1, -1)] == [None, None]
