"""The metrics that are made from one frame."""

import pytest

from cluster.services.metrics.families import own_points
from tests.dashboard.scenes import frame_of, node_of


@pytest.mark.parametrize(("role", "leaderless"), [("leader", 0), ("follower", 70)])
def test_groups_beyond_the_limit_are_counted(role, leaderless):
    frame = frame_of(0, [node_of(1, 1, 0, role=role, groups=70)], groups=70)
    values = {point.family.name: point.value for point in own_points(frame)}
    assert values["raftdeck_omitted_groups"] == 6
    assert values["raftdeck_leaderless_groups"] == leaderless
