"""Elections succeed although the votes of many groups wait for slow syncs."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from node.sync_queue import SyncQueue
from tests.node.rig import MS, Cluster, Node
from tests.wal.support import SMALL

TIMEOUT = 160 * MS


@pytest.mark.parametrize(("sync_ms", "groups"), [(100, 17), (140, 6)])
def test_many_groups_elect_leaders_with_one_slow_sync_per_write(sync_ms, groups):
    cluster = Cluster(3, groups, partial(Node, policy=replace(SMALL, commit="record")))
    nodes = cluster.nodes.values()
    for node in nodes:
        node.multi.limit_batches(1)
        node.multi.expect_sync_delay(sync_ms * MS)
    cores = [group.core for node in nodes for group in node.multi.groups.values()]
    for _ in range(12 * groups):
        for _ in range(2):
            for node in nodes:
                node.clock.now += sync_ms * MS // 2
            cluster.deliver()
            cluster.deliver()
        for node in nodes:
            node.driver.pump()
        if all(core.commit for core in cores):
            break
    assert all(core.commit for core in cores)
    assert max(core.term for core in cores) <= 3


def test_the_estimate_rises_at_once_and_falls_after_the_queue_has_been_short():
    queue = SyncQueue(1, 100 * MS)
    assert queue.look(0, 1_600 * MS, 17, TIMEOUT)
    assert not queue.look(1_000 * MS, 120 * MS, 17, TIMEOUT)
    assert not queue.look(9_000 * MS, None, 17, TIMEOUT)
    assert queue.wait_ns == 1_600 * MS
    assert queue.look(10_000 * MS, 80 * MS, 17, TIMEOUT)
    assert queue.wait_ns == 120 * MS


@pytest.mark.parametrize(
    ("writes_max", "delay_ms", "wait_ms"), [(0, 0, 0), (0, 80, 240), (1, 0, 280)]
)
def test_a_stalled_disk_counts_only_as_far_as_the_settings_explain(writes_max, delay_ms, wait_ms):
    queue = SyncQueue(writes_max, delay_ms * MS)
    queue.look(0, 60_000 * MS, 1, TIMEOUT)
    assert queue.wait_ns == wait_ms * MS
