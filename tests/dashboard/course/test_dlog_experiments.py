"""Which disks a lesson calls busy."""

from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest

from cluster.knobs.records import LOG
from dashboard.course.dlog_experiments import disks
from node.dlog.status import DlogSnapshot, PartitionSnapshot
from tests.support.frames import frame_of, node_frame


def frames(handover_s):
    """Only the node that is not the sequencer stores records. n2 takes over from n1."""
    written = {1: 0, 2: 0}
    knobs = SimpleNamespace(load=True, writes_records=True, writers=1, value_bytes=10)
    for second in count():
        term = sequencer = 1 if second < handover_s else 2
        written[3 - sequencer] += 1_000
        row, nodes = PartitionSnapshot(1, LOG, 0, "active", term, sequencer), []
        for node, size in written.items():
            report = DlogSnapshot((row,) * (node == sequencer), 1, written_bytes=size)
            part = node_frame(node)
            nodes.append(replace(part, snapshot=replace(part.snapshot, dlog=report)))
        load = SimpleNamespace(acked=100 * second)
        yield replace(frame_of(*nodes), unix_ms=1_000 * second, knobs=knobs, load=load)


@pytest.mark.parametrize("handover_s", range(8))
def test_a_new_sequencer_is_not_blamed_for_what_it_stored_before(handover_s):
    played = frames(handover_s)
    lab = SimpleNamespace(
        must=lambda command: None,
        cluster=SimpleNamespace(frame=lambda: next(played)),
        wait_for=lambda condition: next(filter(condition, played)),
        measured=[],
    )
    *_, line = disks(lab, "tune --coordinator on")
    assert line.startswith("busy disks: 1 ")
    assert line.endswith("the sequencer's disk is idle")
