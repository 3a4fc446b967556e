"""Each figure on the screen covers the time and the bytes that its label names."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.figures import figures_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED, Knobs, LoadFigures
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size, View
from node.dlog.status import DlogSnapshot
from node.status.metrics import MapSnapshot
from tests.dashboard.scenes import START_MS, frames_of, picture_of

SMALL, MIDDLE = Size(80, 24), Size(120, 36)


def frames(scene="healthy", nodes=3):
    return frames_of(scene, nodes, step_ms=500)


def shown(film, size=SMALL, **view):
    return screen_text(compose(picture_of(film), View(**view), size, PageInputs()))


def each_node(frame, change):
    return replace(frame, nodes=tuple(map(change, frame.nodes)))


def with_rates(frame, **rates):
    return each_node(frame, lambda part: replace(part, rates=replace(part.rates, **rates)))


@pytest.mark.parametrize("nodes", [3, 5, 7])
def test_a_jump_of_the_writes_follows_its_mark_on_a_small_screen(nodes):
    change = Event(1, START_MS + 7_000, "user", TUNED, None, "sync policy: naive → group")
    film = [
        with_rates(x, writes_per_s=(200 if x.unix_ms < change.unix_ms else 29_400) / nodes)
        for x in frames(nodes=nodes)
    ]
    text = shown([*film[:-1], replace(film[-1], events=(change,))])
    assert "Writes/s 29,400  at the leader: median 3.1 ms, p99 12.4 ms" in text
    assert re.search("│ 30k +◆?[▇█]+ │", text)
    mark = re.search(r"^│( 30k)? +◆", text, re.MULTILINE)[0]
    assert len(re.search("^│   0 +▁+█", text, re.MULTILINE)[0]) == len(mark)


def test_the_latency_is_that_of_the_load_only_while_it_runs():
    last = replace(frames()[-1], load=LoadFigures(p50_ms=8, p99_ms=250))
    running, stopped = (shown([replace(last, knobs=Knobs(load=on))]) for on in (True, False))
    assert "at the client: median 8.0 ms, p99 250 ms" in running
    assert "at the leader: median 3.1 ms" in stopped
    assert "median" not in shown([with_rates(last, writes_per_s=0)])


@pytest.mark.parametrize("size", [Size(80, 24), MIDDLE, Size(200, 50)], ids=str)
@pytest.mark.parametrize(("bytes_per_s", "value"), [(9.6e6, "28.8"), (2_000, "0.006"), (0, "0")])
def test_the_last_tile_keeps_its_title_and_its_unit(size, bytes_per_s, value):
    last = with_rates(frames()[-1], wal_bytes_per_s=bytes_per_s, prepared_bytes_per_s=4e6)
    text = shown([last], size)
    assert re.search(rf"Written to logs ─*╮\n.*│ {value} MB/s +│\n.*│ all nodes together", text)


def test_all_bytes_are_at_least_those_of_the_logs():
    assert figures_of(with_rates(frames()[-1], file_bytes_per_s=9.5e6)).all_bytes_per_s == 28.8e6


def test_an_old_recording_claims_only_the_bytes_of_the_logs():
    document = frames()[-1].encode()
    for part in document["nodes"]:
        del part["snapshot"]["writes"], part["last_snapshot"]
        for name in ("writes", "user_bytes", "file_bytes", "dlog_bytes"):
            del part["rates"][f"{name}_per_s"]
    text = shown([ClusterFrame.decode(document)], MIDDLE)
    assert all(words in text for words in ("Written to logs", "28.8 MB/s"))


def test_a_mark_is_in_the_row_that_names_its_node():
    film = frames("minority")
    kill = Event(1, START_MS + 10_000, "user", "killed", 3, "n3 killed")
    assert re.search(r"n3 .* █+✖", shown([*film[:-1], replace(film[-1], events=(kill,))], MIDDLE))


def test_the_histograms_cover_the_last_seconds():
    def with_syncs(part):
        wal = replace(part.snapshot.wal, sync_entries=(0, 10**6, 0, part.snapshot.uptime_ns >> 28))
        return replace(part, snapshot=replace(part.snapshot, wal=wal))

    text = shown([each_node(x, with_syncs) for x in frames()], MIDDLE, page="overview")
    assert re.search(r"Entries per fsync of n\d last 5 s", text)
    assert re.search("4-7 █+ 100.0%", text)


def test_without_syncs_no_earlier_batch_size_is_shown():
    film = frames()
    last = with_rates(film[-1], entries_per_fsync=None, fsyncs_per_s=0)
    assert "85.0" in shown([*film[:-1], last])
    assert "85.0" not in shown([*film[:-1], replace(last, knobs=Knobs(sync="off"))])


def test_a_leader_whose_appends_are_cut_reaches_only_itself_and_stuck_is_explained():
    cut = FaultTruth(
        1, "net-cut", (1, 2, 3), "net cut n1,n2,n3 --messages Append", 0, None, 14_000, 1, "",
        links=((2, 1), (2, 3)), cut_messages=("Append",),
    )  # fmt: skip
    last = replace(frames()[-1], faults=(cut,))
    assert "reaches 1 of 3" in shown([last])
    text = shown([each_node(last, lambda part: replace(part, stuck=(0,) * (part.node != 2)))])
    assert "--messages Append (14 s left)" in text
    assert "stuck: stores no new entries" in text


@pytest.mark.parametrize(
    ("page", "pattern"),
    [
        ("node", r"durable to +3.wal:4,087,808"),
        ("keys", "n3 +✖ +4,711"),
        ("dlog", r"n3 +5.0 MB +no answer"),
    ],
)
def test_what_a_dead_node_has_stored_stays_visible(page, pattern):
    def stored(part):
        logs = DlogSnapshot(total=1, stored_bytes=5_000_000)
        report = replace(part.reported, map=MapSnapshot("lmdb", 4_711), dlog=logs)
        return replace(part, **{"snapshot" if part.snapshot else "last_snapshot": report})

    last = each_node(frames("minority")[-1], stored)
    assert re.search(pattern, shown([last], MIDDLE, page=page, selected=3))
