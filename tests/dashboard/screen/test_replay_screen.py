"""`raftdeck dash --replay` on the recording of a real cluster: every pane as of the cursor."""

import re
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import PAGE_BYTES, RECORDING_FILE
from cluster.emulator.spec import ClusterSpec
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.plan_file import encode_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import PAGES, Page, Size
from dashboard.screen.controller import Controller
from dashboard.sources.replay import ReplaySource
from tests.support.commands import RAFTDECK
from tests.support.hand import PATIENT, SMALL, START_S
from tests.support.terminal import Terminal

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def recorded(module_home):
    """A cluster that was written to, lost its leader, found another, and went down."""
    data = module_home / "data"
    spec = ClusterSpec(name="told", data_dir=data, nodes=3, wal=SMALL, **PATIENT)
    with LocalCluster.launch(spec) as cluster:
        first = cluster.wait_ready(START_S).leader()
        stream = cluster.stream()  # somebody looks: ten frames a second
        with cluster.client() as client:
            for number in range(50):
                client.put(b"key", b"%d" % number)
            while (shown := stream.newest(5)) is None or shown.leader() != first:
                pass
            with cluster.as_step("1/1 kill leader"):
                cluster.act("kill", "leader")
            client.put(b"key", b"last", START_S)
        frame = cluster.wait_for(lambda frame: frame.leader() not in (None, first), 60)
        while (shown := stream.newest(5)) is None or shown.leader() != frame.leader():
            pass
        for _ in range(30):  # a recording of several pages
            stream.newest(5)
        cluster.mark("the story's turn")
        stream.close()
    return data, first, frame.leader()


def screen(home: Controller, page: Page = "overview") -> str:
    view = replace(home.view, page=page)
    return screen_text(compose(home.picture, view, Size(120, 36), home.page_inputs))


@pytest.mark.long(10)
def test_every_pane_shows_a_real_recording_as_of_the_cursor(recorded):
    data, first, second = recorded
    with Recording.open(data) as recording:
        assert recording.damage == ()
        frames = list(recording.frames_since(0))
        home = Controller(ReplaySource(recording), lambda: 0)
        [killed] = [e for e in recording.events() if e.kind == "killed"]
        led = next(e for e in recording.events() if e.kind == "leader" and e.node == second)
        assert home.frame == frames[0]

        home.press("f")
        shown = next(frame for frame in frames if frame.unix_ms >= killed.unix_ms)
        assert home.frame == shown
        text = screen(home)
        assert re.search(rf"n{first} +✖ KILLED", text)
        assert re.search(r"n. killed \(signal SIGKILL\).* 1/1 kill.*→ exit -9 · leader lost", text)
        is_led = led.unix_ms <= shown.unix_ms  # a busy supervisor tells of both in one frame
        assert (f"n{second} elected" in text) is is_led
        assert not any(event.unix_ms > home.time.now_ms for event in home.picture.events)

        home.press("minus")
        before = screen(home)
        assert f"▲ n{first}" in before
        assert "KILLED" not in before
        assert "killed" not in before

        home.press("e")
        text = screen(home)
        assert f"▲ n{second}" in text
        assert re.search(r"→ \d+ ms leaderless", text)
        assert home.time.now_ms >= led.unix_ms
        state = home.frame.node(second).group(0)
        assert state is not None
        assert f"term {state.term}" in text
        assert f"{state.commit:,}" in text

        for page in PAGES:
            assert len(screen(home, page).splitlines()) == 36

        home.press("end")
        assert home.frame == frames[-1]
        assert "the story's turn" in screen(home)
        home.press("home")
        assert home.frame == frames[0]


@pytest.mark.long(10)
def test_a_recording_is_played_on_a_terminal(recorded):
    _, _, second = recorded
    with closing(Terminal([*RAFTDECK, "dash", "--replay", str(recorded[0])])) as terminal:
        terminal.await_text("REPLAY")
        terminal.press("f")
        terminal.await_text("leader lost")
        terminal.press("e")
        terminal.await_text(rf"▲ \n*n{second}")
        terminal.press("x")
        terminal.await_text("in a recording nothing can be changed")
        terminal.press("G")
        terminal.await_text("the story's turn")
        terminal.press("q")
        assert terminal.ends() == 0
        assert terminal.restored()


@pytest.mark.long(10)
def test_what_is_no_recording_is_refused_in_words(recorded, home):
    data, _, _ = recorded
    (home / "empty").mkdir()
    foreign, short, damaged = (home / f"{name}.db" for name in ("foreign", "short", "damaged"))
    with closing(sqlite3.connect(data / "recording" / RECORDING_FILE)) as recording:
        recording.execute(
            "VACUUM INTO ?", (str(damaged),)
        )  # what still waits in its -wal file, too
    whole = bytearray(damaged.read_bytes())
    foreign.write_bytes(b"#!/bin/sh" * 400)
    short.write_bytes(whole[: 2 * PAGE_BYTES])
    frame_pages = [at for at in range(12 * PAGE_BYTES, len(whole), PAGE_BYTES) if whole[at] == 0x0D]
    whole[frame_pages[-1] : frame_pages[-1] + PAGE_BYTES] = b"?" * PAGE_BYTES
    damaged.write_bytes(whole)
    for place, code, words in (
        ("absent", 3, "no recording of 'absent'"),
        (home / "absent", 3, "no such file or directory"),
        (home / "empty", 3, "nothing is recorded"),
        (foreign, 2, "not a raftdeck recording"),
        (short, 4, "malformed"),
    ):
        with closing(Terminal([*RAFTDECK, "dash", "--replay", str(place)])) as terminal:
            assert terminal.ends() == code, terminal.text
            assert words in terminal.text.replace("\r\n", " ")
            assert "Traceback" not in terminal.text
    with closing(Terminal([*RAFTDECK, "dash", "--replay", str(damaged)])) as terminal:
        terminal.await_text(r"a part of the recording cannot be read: .*damaged\.db")
        terminal.press("f")
        terminal.await_text("leader lost")
        terminal.press("q")
        assert terminal.ends() == 0


@pytest.mark.long(10)
def test_a_simulated_run_is_watched_with_its_time_to_walk_about_in(home):
    crash = ScheduledFault(0, 2_000_000_000, FaultKind.CRASH, "leader", 900_000_000)
    schedule = home / "schedule.json"
    schedule.write_text(encode_plan(replace(draw_plan(3), faults=(crash,), lasting=None)))
    with closing(Terminal([*RAFTDECK, "sim", "watch", str(schedule)])) as terminal:
        terminal.await_text("REPLAY")
        terminal.press("f")
        terminal.await_text(r"crash n\d")
        terminal.await_text("1 down")
        terminal.press("q")
        assert terminal.ends() == 0
        assert terminal.restored()
