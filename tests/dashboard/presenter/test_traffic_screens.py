"""The first screen of real servers shows the clients' operations and the packets, and nothing that is unknown."""

import io
from dataclasses import replace

import pytest

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.rates import Seen, packet_rates
from cluster.emulator.status.tables import status_table
from cluster.emulator.status.traffic import Operations, PacketRates
from cluster.testing.chaos.evidence.attempts import AttemptRecorder
from cluster.testing.chaos.play.client_figures import ClientMeter
from cluster.testing.chaos.workloads.messages import error_name
from dashboard.presenter.pages.node import node_page
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size
from node.status.server import PacketCounts, ServerSnapshot
from tests.dashboard.scenes import picture_of, view_of
from tests.support.frames import frame_of, node_frame

SIZES = [Size(120, 36), Size(80, 24)]


def figures():
    """At 10 s: n1 has answered three operations in the last second, and n2 has two errors and one that hangs."""
    now = [0.0]
    recorder = AttemptRecorder(io.StringIO(), lambda: round(now[0] * 1e9), "cas")
    meter = ClientMeter("lin-kv", ["n1", "n2"], recorder.attempts)
    for at_s, ms, node, kind, end, value in (
        (1, 900, "n1", "read", "ok", 1),
        (7, 0, "n2", "write", None, None),
        (8.5, 8, "n1", "read", "ok", 1),
        (9.1, 2, "n1", "write", "ok", 1),
        (9.2, 4, "n1", "read", "ok", 1),
        (9.3, 6, "n1", "cas", "fail", error_name(22)),
        (9.4, 50, "n2", "write", "info", "timeout"),
        (9.5, 50, "n2", "read", "fail", "timeout"),
    ):
        now[0] = at_s
        process = recorder.invoke(kind, 0, name=f"c{now[0]}@{node}")
        meter.read(now[0])
        now[0] += ms / 1000
        if end:
            getattr(recorder, end)(process, value)
    return meter.read(10)


def servers(packets=None, **fields):
    server = ServerSnapshot(ready=True, packets=packets and PacketCounts())
    parts = [
        replace(x, snapshot=replace(x.snapshot, server=server, groups=()), rates=None, packets=packets)
        for x in (node_frame(1), node_frame(2))
    ]  # fmt: skip
    return replace(frame_of(*parts), server="toy", **fields)


def screen(frame, size):
    """A chart moves by whole cells, so the frame has lasted for one."""
    picture = picture_of([frame, replace(frame, unix_ms=frame.unix_ms + 1_000)])
    return screen_text(compose(picture, view_of("healthy"), size, PageInputs()))


def row(text, node):
    return next(x for x in text.splitlines() if f" {node} " in x[:6]).split()


def test_the_figures_count_each_operation_once_and_in_its_window():
    found = figures()
    assert (found.answered, found.failed, found.unknown) == (5, 1, 1)
    assert found.by_node == {
        "n1": Operations(answered_per_s=3, p50_ms=4, p99_ms=8),
        "n2": Operations(errors_per_s=2, waiting=1, waiting_ms=3_000),
    }


@pytest.mark.parametrize("size", SIZES, ids=str)
def test_the_clients_fill_the_tiles_and_the_chart(size):
    text = screen(servers(clients=figures()), size)
    for words in ("3/s", "5 answered", "2/s", "4.0 ms", "one waits 3", "Operations/s 3 "):
        assert words in text
    assert " 0 2 – 1" in " ".join(row(text, "n2"))
    assert [x for x in ("Commit", "commit", "fsync", "MB/s", "Packets") if x in text] == []


@pytest.mark.parametrize("size", SIZES, ids=str)
def test_each_node_shows_its_packets(size):
    text = screen(servers(PacketRates(120, 80, 7)), size)
    assert " running 120 80 7" in " ".join(row(text, "n1"))
    assert all(words in text for words in ("240/s", "14/s dropped", "0 to 200/s"))
    assert "Operations" not in text


def test_every_size_has_its_rows_filled_exactly():
    picture = picture_of([servers(PacketRates(120, 80, 7), clients=figures())])
    for size in (Size(w, h) for w in (40, 56, 60, 81, 130) for h in (10, 13, 16, 19, 50)):
        rows = compose(picture, view_of("healthy"), size, PageInputs())
        assert [sum(len(text) for text, _ in row) for row in rows] == [size.width] * size.height


def test_packet_rates_are_the_growth_in_the_last_second():
    snapshot = servers().node(1).snapshot
    history = [
        Seen(at_s, replace(snapshot, server=ServerSnapshot(packets=PacketCounts(n, 2 * n, n // 10))))
        for at_s, n in ((0, 0), (1, 900), (1.5, 950), (2, 1_000))
    ]  # fmt: skip
    assert packet_rates(history) == PacketRates(100, 200, 10)
    assert packet_rates(history[:1]) is None


def test_a_frame_keeps_the_traffic_and_one_of_an_earlier_release_has_none():
    frame = servers(PacketRates(120, 80, 7), clients=figures())
    document = frame.encode()
    assert ClusterFrame.decode(document) == frame
    del document["clients"], document["nodes"][0]["packets"]
    old = ClusterFrame.decode(document)
    assert (old.clients, old.node(1).packets) == (None, None)


def with_figures(frame, *known):
    """Let n1 report a role and these figures."""
    server = ServerSnapshot(ready=True, has_roles=True, known=known)
    first = replace(frame.node(1), snapshot=replace(node_frame(1).snapshot, server=server))
    return replace(frame, nodes=(first, *frame.nodes[1:]))


@pytest.mark.parametrize(
    ("frame", "headers", "labels"),
    [
        (servers(), "", []),
        (with_figures(servers(), "term"), "ROLE TERM", ["role", "term"]),
        (
            with_figures(servers(), "commit", "wal"),
            "ROLE COMMIT BEHIND FSYNC/S ENT/FSYNC MB/S",
            ["role", "commit index", "fsyncs/s"],
        ),
    ],
)
def test_status_and_the_node_page_leave_out_what_no_server_reports(frame, headers, labels):
    titles = status_table(frame).splitlines()[0].split()
    assert titles == f"NODE {headers} CPU% RSS MB PID PROCESS".split()
    view = replace(view_of("healthy"), selected=2)
    rows = node_page(picture_of([frame]), view, SIZES[0])
    page = "\n".join("".join(text for text, _ in row) for row in rows[1:])
    every = "version", "role", "term", "leader", "last index", "commit index", "fsyncs/s"
    assert [label for label in every if f" {label} " in page] == labels
