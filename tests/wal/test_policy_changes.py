"""A running log changes its policy, and counts the user's writes."""

from dataclasses import replace

import pytest

from tests.wal.rig import Rig, policy
from tests.wal.support import batch
from wal.faults.faults import DiskFault, FaultBoard
from wal.frame import hard_state_record
from wal.policy import PRESETS, policy_of_text, text_of_policy


def test_a_new_policy_applies_to_queued_records():
    rig = Rig("commit=record")
    handles = rig.append(20)
    rig.log.change_policy(policy("gather_records=10"))
    assert rig.pump() == 2
    assert all(handle.durable for handle in handles)


@pytest.mark.parametrize("queued_bytes", [0, policy("").segment_bytes - 1_000])
def test_switching_syncs_on_makes_acknowledged_records_durable(queued_bytes):
    rig = Rig("buffered")
    handles = rig.append(10)
    rig.pump()
    assert all(handle.complete and not handle.durable for handle in handles)
    handles += rig.append(int(queued_bytes > 0), queued_bytes)  # it begins a segment
    change = rig.log.change_policy(policy("natural"))
    rig.pump()
    assert change.durable
    rig.fs.power_cut(None)
    assert len(rig.reopened()) == len(handles)


def test_a_buffered_log_syncs_votes_but_no_later_entries():
    rig = Rig("buffered")
    vote = rig.log.append([hard_state_record(0, 1, 2)])
    rig.pump()
    (entry,) = rig.append()
    rig.pump()
    assert (vote.durable, entry.complete, entry.durable) == (True, True, False)


def test_the_batch_size_counts_entries():
    rig = Rig("gather_records=10,gather_us=10000")
    handles = [rig.log.append([batch(base, 5)]) for base in (1, 6, 11)]
    assert rig.pump() == 1
    assert [handle.durable for handle in handles] == [True, True, False]


def test_an_append_as_one_needs_one_sync_of_a_naive_log():
    rig = Rig("commit=record")
    for base in (1, 3):
        rig.log.append_as_one([batch(base), batch(base + 1)])
    assert rig.pump() == 2


def test_a_change_of_fixed_fields_is_refused_and_names_them():
    rig = Rig("natural")
    with pytest.raises(ValueError, match="cannot change prepare, sync, driver"):
        rig.log.change_policy(policy("naive"))
    assert rig.log.policy == policy("natural")


@pytest.mark.parametrize("name", PRESETS)
def test_the_text_of_a_policy_reads_back(name):
    chosen = replace(policy_of_text(name), reserve_bytes=0)
    assert policy_of_text(text_of_policy(chosen)) == chosen


def test_the_sync_time_is_no_fault_and_outlasts_healing(monkeypatch):
    slept = []
    monkeypatch.setattr("time.sleep", slept.append)
    board = FaultBoard(lambda: 0, pytest.fail)
    board.delay_syncs(4_000)
    board.set(DiskFault("slow", 1_000))
    board.before("sync", "wal/1")
    board.heal()
    for operation in ("write", "sync"):
        board.before(operation, "wal/1")
    assert (slept, board.hits, board.standing, board.armed) == ([0.004] * 2, 1, 0, True)
    board.delay_syncs(0)
    assert not board.armed
