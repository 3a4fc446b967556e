"""Elections succeed although the votes of many groups wait for slow syncs."""

from dataclasses import replace
from functools import partial

import pytest

from node.hardware.machines import Hardware
from node.runtime.sync_queue import SyncQueue
from tests.node.rig import MS, Cluster, Node
from tests.wal.support import SMALL
from wal.common.devices import Disk

TIMEOUT = 160 * MS


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("sync_ms", "groups", "fields"),
    [
        (100, 17, {"commit": "record"}),
        (140, 6, {"commit": "record"}),
        (120, 9, {"job_records_max": 2}),
    ],
)
def test_many_groups_elect_leaders_with_few_writes_per_slow_sync(sync_ms, groups, fields):
    policy = replace(SMALL, **fields)
    cluster = Cluster(3, groups, partial(Node, policy=policy))
    nodes = cluster.nodes.values()
    for node in nodes:
        node.multi.use_policy(policy, Hardware(), sync_ms * MS)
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
    assert queue.check(0, 1_600 * MS, 17, TIMEOUT)
    assert not queue.check(1_000 * MS, 120 * MS, 17, TIMEOUT)
    assert not queue.check(9_000 * MS, None, 17, TIMEOUT)
    assert queue.wait_ns == 1_600 * MS
    assert queue.check(10_000 * MS, 80 * MS, 17, TIMEOUT)
    assert queue.wait_ns == 120 * MS


@pytest.mark.parametrize(
    ("records_max", "delay_ms", "wait_ms"), [(256, 0, 0), (256, 80, 480), (1, 0, 280)]
)
def test_a_stalled_disk_counts_only_as_far_as_the_settings_explain(records_max, delay_ms, wait_ms):
    queue = SyncQueue(records_max, delay_ms * MS)
    queue.check(0, 60_000 * MS, 1, TIMEOUT)
    assert queue.wait_ns == wait_ms * MS


@pytest.mark.parametrize(("queued_bytes", "wait_ms"), [(0, 200), (2_000_000, 5_000)])
def test_an_emulated_disk_explains_only_the_wait_for_what_is_queued(queued_bytes, wait_ms):
    queue = SyncQueue(0, MS, disk=Disk(1_000_000), queued_bytes=queued_bytes)
    queue.check(0, 5_000 * MS, 1, 200 * MS)
    assert queue.wait_ns == wait_ms * MS
