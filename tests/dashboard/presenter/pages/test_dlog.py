"""The page of logs during a failover of Kafka."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.emulator.status.brokers import BrokerSessions
from dashboard.presenter.pages.dlog.page import dlog_page
from dashboard.presenter.view import Size, View
from node.dlog.status import DlogSnapshot, PartitionSnapshot
from tests.support.frames import frame_of, node_frame


@pytest.mark.parametrize(
    ("sessions", "cells", "words"),
    [
        (None, "active n1", "1 of 1 partition active"),
        (BrokerSessions((1, 2, 3), (3,)), "waiting n3", "silent, but not fenced yet: n3"),
        (BrokerSessions((1, 2, 3), (2,)), "waiting n3", "0 of 1 partition active"),
        (BrokerSessions((1, 2)), "active n2", "fenced: n3"),
        (BrokerSessions((1,)), "offline", "fenced: n2, n3"),
    ],
)
def test_a_partition_is_shown_as_the_clients_of_kafka_find_it(sessions, cells, words):
    row = PartitionSnapshot(1, "t", 0, "active", 1, sequencer=1, nodes=(1,), replicas=(3, 2))
    first, report = node_frame(1, role="leader"), DlogSnapshot(partitions=(row,), total=1)
    first = replace(first, snapshot=replace(first.snapshot, dlog=report))
    frame = replace(frame_of(first, node_frame(2), node_frame(3)), brokers=sessions)
    rows = dlog_page(SimpleNamespace(frame=frame), View(), Size(80, 22))
    text = " ".join("".join(span[0] for row in rows for span in row).split())
    assert f"t/0 {cells}" in text
    assert words in text
    assert ("write seal" in text) == ("active" in cells)
