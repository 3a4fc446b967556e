"""The keys of the speed control go through full speed, slow motion and a hold."""

from dataclasses import replace

import pytest

from cluster.emulator.status.faults import HOLD, FaultTruth
from cluster.emulator.status.knobs import Knobs


def pressed(rig, key, *, slow, held):
    latest = rig.source.latest()
    hold = FaultTruth(1, HOLD, (1, 2, 3), "net hold all", 0, None, None, 0, "")
    frame = replace(latest, knobs=Knobs(nodes=5, slow=slow), faults=(hold,) * held)
    rig.source.latest = lambda: frame
    rig.controller.press(key)
    return rig.runner.did


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("key", "slow", "held", "done"),
    [
        ("less_than_sign", False, False, [("tune", {"slow": True})]),
        ("less_than_sign", True, False, [(HOLD, "all")]),
        ("less_than_sign", True, True, []),
        ("s", False, False, [(HOLD, "all")]),
        ("s", True, True, [("net-step", "all")]),
        ("greater_than_sign", True, True, [("net-release", "all")]),
        ("greater_than_sign", True, False, [("tune", {"slow": False})]),
        ("greater_than_sign", False, False, []),
    ],
)
def test_a_key_moves_the_speed_by_one(rig, key, slow, held, done):
    assert pressed(rig, key, slow=slow, held=held) == done
    assert rig.controller.view.notice


@pytest.mark.parametrize("key", ["less_than_sign", "s", "greater_than_sign"])
def test_a_read_only_dashboard_says_why_the_speed_stays(make_rig, key):
    rig = make_rig(runner=False)
    rig.controller.press(key)
    assert "read-only" in rig.controller.view.notice
