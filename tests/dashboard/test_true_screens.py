"""Under seeded faults and load, every screen and tool shows something that Raft allows (`tests.dashboard.shown`).

`TEST_SCREEN_SEEDS=1000-1199` runs other simulated seeds. With an odd seed, some statuses are late.
"""

import json
import os
import random
import re
from dataclasses import replace

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from cluster.testing.sim.record import record_run
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from dashboard.presenter.history import History
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import PAGES, Picture, Size, View
from dashboard.screen.controller import Controller
from dashboard.sources.microscope import Microscope
from tests.dashboard import shown
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.late_statuses import with_delays
from tests.support.commands import call_raftdeck

MS = 1_000_000
SIZES = Size(80, 24), Size(120, 36), Size(200, 50)
FIRST, LAST = map(int, os.environ.get("TEST_SCREEN_SEEDS", "1-4").split("-"))


def simulated(seed, directory):
    """Return the frames of a run with three drawn faults, and more entries than the map of the logs has cells."""
    draw, kinds = random.Random(seed), (FaultKind.CRASH, FaultKind.PAUSE, FaultKind.CUT)
    faults = tuple(
        ScheduledFault(
            n, (1_200 + 1_500 * n) * MS, draw.choice(kinds), "leader", draw.randint(600, 1_400) * MS
        )
        for n in range(3)
    )
    load = {"operations": 150, "pace_ns": 40 * MS, "safety_ns": 6_000 * MS}
    record_run(replace(draw_plan(seed), faults=faults, lasting=None, **load), directory)
    with Recording.open(directory) as recording:
        return list(recording.frames_since(0))


def check_screens(frames, draw):
    """Let a live dashboard get the frames, and read its first page, its ring, and one other page after each."""
    source = FakeSource(frames, "live")
    deck, leaders = Controller(source, lambda: source.latest().unix_ms), shown.Leaders()

    def draw_page(page, size):
        deck.turn_to(page)
        screen = compose(deck.picture, deck.view, size, deck.page_inputs)
        leaders.check(screen_text(screen))
        return screen

    maps = rings = 0
    while source.advance():
        deck.collect()
        if "╭─ Logs" in screen_text(screen := draw_page("main", draw.choice(SIZES[1:]))):
            quorum = 1 if deck.frame.voters_change() else deck.frame.quorum()
            maps += shown.check_log_map(screen, quorum)
        rings += shown.check_ring(screen_text(draw_page("ring", SIZES[1])))
        draw_page(draw.choice(PAGES), draw.choice(SIZES))
    assert maps, "no map of the logs could be read"
    assert rings, "no ring could be read"
    assert leaders.by_term, "no leader was shown"


@pytest.mark.long(10)
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_simulated_runs(seed, tmp_path):
    frames, draw = simulated(seed, tmp_path), random.Random(seed)
    if seed % 2:
        frames = [late for _, late in with_delays(frames, draw)]
    check_screens(frames, draw)


def wal_page(cluster, node):
    frame = cluster.frame()
    beside = PageInputs(sight=Microscope(node, cluster.spec.data_dir).read(frame))
    picture = Picture(frame, History(), now_ms=frame.unix_ms)
    return screen_text(compose(picture, View(page="wal", selected=node), SIZES[1], beside))


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("seed", [1, 2])
def test_real_processes_under_load_and_failovers(seed, home):
    draw, logs, pages = random.Random(seed), shown.SideBySide(), shown.Entries()
    with LocalCluster.launch(ClusterSpec("deck", home / "data")) as cluster:
        cluster.wait_ready()
        cluster.tune(load=True, rate=1_000, value_bytes=64)
        for fault, cure in draw.sample([("kill", "start"), ("pause", "resume")], 2):
            leader = f"n{cluster.wait_for(lambda frame: frame.leader()).leader()}"
            for verb in (fault, cure):
                getattr(cluster.node, verb)(leader)
                for node in (1, 2, 3):
                    pages.check(wal_page(cluster, node))
                    lines = call_raftdeck("wal", "tail", "all", "-n", "200", "--jsonl").stdout
                    logs.check(map(json.loads, lines.splitlines()))
    assert logs.committed
    assert pages.committed
    with Recording.open(home / "data") as recording:
        check_screens(list(recording.frames_since(0)), draw)


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("disk", ["honest", "unsynced", "lying"])
def test_what_the_wal_page_calls_durable_survives_a_power_cut(disk, home):
    with LocalCluster.launch(
        ClusterSpec("deck", home / "data", nodes=1, power_loss=True)
    ) as cluster:
        cluster.wait_ready()
        if disk == "unsynced":
            assert call_raftdeck("tune", "--sync", "off", "--unsafe").returncode == 0
        elif disk == "lying":
            cluster.disk.lie("n1")
        with cluster.client() as client:
            client.put(b"colour", b"blue")
        cluster.wait_for(lambda frame: not frame.node(1).snapshot.wal.queued_bytes)
        is_called_durable = bool(re.search("all durable", wal_page(cluster, 1)))
        cluster.disk.powercut("n1")
        has_survived = "put colour" in call_raftdeck("wal", "dump", "n1").stdout
    assert is_called_durable == has_survived == (disk == "honest")
