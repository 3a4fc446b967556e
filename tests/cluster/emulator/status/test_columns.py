"""The declared columns of the tables of nodes."""

from dataclasses import replace

import pytest

from cluster.emulator.status import columns
from cluster.emulator.status.columns import COLUMNS, Reading
from cluster.emulator.status.tables import status_table
from node.dlog.status import DlogSnapshot
from tests.dashboard.scenes import frame_of, frames_of, node_of
from tests.support.paths import ROOT

MANUAL = ROOT / "docs/reference/figures.md"


def test_the_manual_defines_every_column_as_it_is_declared():
    rows = (f"| {x.title} | {x.header and f'`{x.header}`'} | {x.definition} |\n" for x in COLUMNS)
    assert "|---|\n" + "".join(rows) + "\n" in MANUAL.read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("scene", "words"),
    [("election", "◐ CANDIDATE (has 1 vote, needs 3)"), ("partition", "◌ CANDIDATE (cut off)")],
)
def test_status_has_three_roles_and_notes_beside_them(scene, words):
    assert words in status_table(frames_of(scene, 5)[-1])


def test_a_leader_with_an_older_status_is_not_behind_its_followers():
    frame = frame_of(
        0,
        [node_of(1, 3, 0, leader=2, commit=12_099), node_of(2, 3, 0, role="leader", commit=12_035)],
    )
    reading = Reading(frame, frame.node(2))
    assert (columns.COMMIT.of(reading), columns.BEHIND.of(reading)) == (12_099, 0)


def test_the_figures_of_a_node_include_the_log_of_records():
    frame = frames_of("healthy", 3)[-1]
    part = frame.node(1)
    rates = replace(
        part.rates, fsyncs_per_s=2, entries_per_fsync=1, wal_bytes_per_s=1_000,
        dlog_fsyncs_per_s=48, dlog_records_per_s=398, dlog_bytes_per_s=2_499_000,
    )  # fmt: skip
    records = DlogSnapshot(fsync_p50_ns=7, fsync_p99_ns=9)
    part = replace(part, rates=rates, snapshot=replace(part.snapshot, dlog=records))
    shown = columns.WAL_RATE, columns.FSYNCS, columns.PER_FSYNC
    assert [x.text(Reading(frame, part)) for x in shown] == ["2.5", "50", "8.0"]
    assert part.fsync_times_ns == (7, 9)
