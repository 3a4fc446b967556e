"""The laboratory's panel about a write's time, also from recordings."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from dashboard.presenter.pages.lab.page import lab_page
from dashboard.presenter.pages.lab.write_time import time_rows
from dashboard.presenter.text import ascii_row, plain, width_of
from dashboard.presenter.view import Size, View
from node.status.metrics import MapSnapshot
from tests.dashboard.presenter.page_data import TIME
from tests.dashboard.scenes import picture_of
from tests.support.frames import frame_of, node_frame

FRAME = frame_of(node_frame(1, role="leader"))


@pytest.mark.parametrize("width", [45, 60, 80, 120])
def test_the_four_parts_and_the_bottleneck_fit_and_survive_a_recording(width):
    frame = ClusterFrame.decode(replace(FRAME, write_time=TIME).encode())
    _, parts, verdict = time_rows(frame, width)
    for words in ("queue 1250", "fsync 4.3", "network 0.21", "CPU 0.93"):
        assert words in plain(parts)
    assert "bottleneck: fsync; writes queue for it" in plain(verdict)
    assert "?" not in plain(ascii_row((*parts, *verdict)))


@pytest.mark.parametrize("height", range(13, 40, 2))
@pytest.mark.parametrize("width", [80, 116, 120])
def test_the_laboratory_shows_every_part_at_every_size(width, height):
    picture = picture_of([replace(FRAME, knobs=Knobs(load=True), write_time=TIME)])
    rows = lab_page(picture, View(), Size(width, height))
    assert [width_of(row) for row in rows] == [width] * height
    text = "\n".join(map(plain, rows))
    assert "A write's 1255 ms at the client" in text
    assert "bottleneck: fsync; writes queue for it" in text
    for words in ("queue +1250", "fsync +4.3", "network +0.21", "CPU +0.93"):
        assert re.search(words, text)


def test_a_frame_of_an_earlier_release_has_an_unknown_time_and_the_engine_of_its_nodes():
    nodes = tuple(
        replace(x, snapshot=replace(x.snapshot, map=MapSnapshot("lmdb"))) for x in FRAME.nodes
    )
    document = replace(FRAME, nodes=nodes, knobs=Knobs()).encode()
    del document["write_time"], document["knobs"]["engine"]
    frame = ClusterFrame.decode(document)
    assert "│ – " in plain(time_rows(frame, 45)[1])
    assert frame.knobs.engine == "lmdb"
