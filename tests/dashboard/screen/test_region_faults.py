"""Regions in the fault menu and the palette."""

from dataclasses import replace

import pytest

from cluster.emulator.status.knobs import Knobs
from dashboard.screen import palette
from tests.dashboard import rig as rigs
from tests.dashboard.scenes import frames_of


@pytest.fixture
def rig(monkeypatch):
    frames = [replace(x, knobs=Knobs(regions="us:2,eu:3")) for x in frames_of("healthy", 5)[-2:]]
    monkeypatch.setattr(rigs, "frames_of", lambda *_, **__: frames)
    return rigs.Rig()


@pytest.mark.parametrize(
    ("keys", "done"),
    [
        ("jxRk", ("kill", "region:eu")),
        ("jxRRk", ("kill", "n3")),
        ([*":disk slow region:us", "enter"], ("disk-slow", "region:us")),
        ([*":disk 1MB/s,2ms", "enter"], ("tune", {"disk": "1MB/s,2ms"})),
    ],
)
def test_keys_reach_a_region_and_tell_the_disks_faults_from_its_knob(rig, keys, done):
    rig.press(*keys)
    assert rig.runner.did == [done]


def test_the_palette_completes_a_region_before_it_acts(rig):
    assert palette.enter(rig.controller, "kill region:e") == "kill region:eu"
    assert palette.enter(rig.controller, "region:e") == "kill region:eu"
    palette.enter(rig.controller, "region:eu")
    assert rig.runner.did == []


@pytest.mark.parametrize("key", ["n", "d"])
def test_a_key_that_the_menu_of_a_region_hides_does_nothing(rig, key):
    rig.press(*"jxR", key)
    assert (rig.runner.did, rig.controller.dialog) == ([], None)
