"""Which disks a lesson calls busy."""

from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest

from cluster.emulator.knobs.records import LOG
from dashboard.course.dlog_experiments import disks
from node.dlog.status import DlogSnapshot, PartitionSnapshot
from tests.support.frames import frame_of, node_frame


def frames(term_at):
    """Only the node that is not the sequencer stores records. n1 and n2 take turns."""
    written = {1: 0, 2: 0}
    knobs = SimpleNamespace(load=True, writes_records=True, writers=1, value_bytes=10)
    for second in count():
        term = term_at(second)
        sequencer = 2 - term % 2
        written[3 - sequencer] += 1_000
        row, nodes = PartitionSnapshot(1, LOG, 0, "active", term, sequencer), []
        for node, size in written.items():
            report = DlogSnapshot((row,) * (node == sequencer), 1, written_bytes=size)
            part = node_frame(node)
            nodes.append(replace(part, snapshot=replace(part.snapshot, dlog=report)))
        load = SimpleNamespace(acked=100 * second)
        yield replace(frame_of(*nodes), unix_ms=1_000 * second, knobs=knobs, load=load)


def said(term_at):
    played = frames(term_at)
    lab = SimpleNamespace(
        must=lambda command: None,
        cluster=SimpleNamespace(frame=lambda: next(played)),
        wait_for=lambda condition: next(filter(condition, played)),
        measured=[],
    )
    return list(disks(lab, "tune --coordinator on"))


def test_sequencers_that_keep_changing_end_the_measurement_with_a_warning():
    assert "the sequencers keep changing, so these results may mislead" in said(lambda s: s + 1)


@pytest.mark.parametrize("handover_s", range(8))
def test_a_new_sequencer_is_not_blamed_for_what_it_stored_before(handover_s):
    *before, line = said(lambda second: 1 if second < handover_s else 2)
    assert "mislead" not in "".join(before)
    assert line.startswith("busy disks: 1 ")
    assert line.endswith("the sequencer's disk is idle")
