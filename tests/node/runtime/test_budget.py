"""What a restart replays is bounded for the whole node, whatever the number of groups and the size of the writes."""

from dataclasses import replace

import pytest

from node.raft.types import GroupId
from node.runtime.budget import BATCH_WORK
from tests.node.rig import SESSION, put_entry
from tests.node.storage.follower import EAGER, NEVER, SEGMENT, Follower
from wal.common.quantities import MS

BATCHES = 40
BY_WORK = replace(
    EAGER, log_bytes_min=NEVER, work_min=BATCHES * (BATCH_WORK + 1), shares_trailing=True
)
BY_BYTES = replace(EAGER, log_bytes_min=3 * SEGMENT, work_min=NEVER, shares_trailing=True)


def writes(node, count, size, *, release=True):
    """Overwrite one key in each group by turns, and yield after each write."""
    groups = len(node.multi.groups)
    for group in map(GroupId, range(groups)):
        node.append(group, 1, SESSION)
    for number in range(count):
        entry = put_entry(1, 1 + number // groups, b"k", bytes(size))
        node.append(GroupId(number % groups), 1, entry, release=release)
        yield


def test_small_writes_cause_snapshots_and_end_their_segments():
    node = Follower(1, BY_WORK)
    group = node.multi.groups[GroupId(0)]
    assert (
        max(group.applied - group.snapshot_index for _ in writes(node, 5 * BATCHES, 1))
        <= BATCHES + 2
    )
    frames = node.store.log.stats()
    assert frames.segments_released >= 3
    assert frames.segments <= 2


@pytest.mark.long(1, core=True)
def test_the_log_of_many_groups_is_at_most_twice_that_of_one():
    def segments_max(groups):
        node = Follower(groups, BY_BYTES)
        return max(node.store.log.stats().segments for _ in writes(node, 25 * 64, SEGMENT // 64))

    assert segments_max(8) <= 2 * segments_max(1)


def test_a_log_that_a_voter_needs_is_neither_cut_into_short_segments_nor_copied():
    node = Follower(1, BY_WORK)
    for _ in writes(node, 6 * BATCHES, 1, release=False):
        pass
    assert node.compactor.snapshots_taken >= 5
    assert node.store.log.head_number <= 3, "at first, it is still short"
    assert node.store.log.stats().bytes_copied == 0


def test_released_batches_leave_the_memory():
    node = Follower(2, BY_WORK)
    assert max(len(node.store._cache._cached) for _ in writes(node, 10 * BATCHES, 1)) <= 4 * BATCHES


def test_an_explicit_trailing_log_is_kept_for_each_group():
    node = Follower(1, replace(BY_WORK, shares_trailing=False))
    for _ in writes(node, 2 * BATCHES, 1):
        pass
    assert node.compactor.snapshots_taken
    assert node.multi.groups[GroupId(0)].core.log.start.index == 0


def test_a_snapshot_that_has_failed_in_a_round_is_tried_again_without_another_round():
    node = Follower(4, replace(BY_WORK, work_min=4 * BY_WORK.work_min))
    node.snapshot_runner.failing = True
    for _ in writes(node, 10 * BATCHES, 1):
        if node.compactor.snapshots_failed:
            node.snapshot_runner.failing = False
            break
    assert node.compactor.problem
    for _ in range(20):
        node.clock.now += 500 * MS
        node.turn()
    assert not node.compactor.problem
