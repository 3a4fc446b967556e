"""Serf, from the manual's recipe. It gossips over UDP and TCP on one port."""

import json

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.commands import run_raftdeck
from tests.support.packets import needs_packets
from tests.support.paths import ROOT
from tests.support.waiting import until

RECIPE = ROOT / "docs/examples/serf.toml"
RECONNECT_S = 180
"""Serf tries a failed member every 30 s."""


def alive_for(node):
    done = run_raftdeck(
        "node", "exec", node, "--", "serf", "members", "-format", "json", check=True
    )
    return {one["name"] for one in json.loads(done.stdout)["members"] if one["status"] == "alive"}


def test_the_manual_shows_the_whole_recipe():
    assert RECIPE.read_text() in (ROOT / "docs/how-to/write-a-recipe.md").read_text()


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("serf")
@needs_packets
def test_serf_detects_a_partition_on_both_sides_and_heals_it(home):
    spec, everyone = ClusterSpec("serf", home / "data", 3), {"n1", "n2", "n3"}
    with LocalCluster.launch(spec, NodeProgram.of_server(RECIPE)) as cluster:
        cluster.wait_ready(60)
        until(lambda: alive_for("n2") == alive_for("n3") == everyone)
        cluster.net.isolate("n3", seconds=600)
        until(lambda: (alive_for("n2"), alive_for("n3")) == ({"n1", "n2"}, {"n3"}), RECONNECT_S)
        cluster.act("heal", "all")
        until(lambda: alive_for("n2") == alive_for("n3") == everyone, RECONNECT_S)
        assert cluster.faults()[0].proof.startswith("packets hit: ")
