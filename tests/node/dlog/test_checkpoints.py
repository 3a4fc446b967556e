"""The partitions of a Raft group share the writes of their checkpoints."""

from dataclasses import replace

import pytest

from cluster.client.dlog import changes
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.world import World
from node.dlog.sequencer import CHECKPOINT_NS
from node.runtime.group import GroupRuntime


@pytest.mark.long(1)
def test_partitions_write_their_checkpoints_in_one_batch_at_a_full_second(monkeypatch):
    write_own, batches = GroupRuntime.write_own, []

    def noted(group, operations, now):
        if now % CHECKPOINT_NS < CHECKPOINT_NS // 100:
            batches.append(len(operations))
        return write_own(group, operations, now)

    monkeypatch.setattr(GroupRuntime, "write_own", noted)
    world = World(replace(draw_plan(0, "dlog"), faults=(), dlog_groups=1))
    world.log._log = changes.divided(world.log._log, 4, 0)
    world.run()
    assert max(batches, default=0) > 1
