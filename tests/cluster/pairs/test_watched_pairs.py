"""A power cut of a watched server under every other lasting fault of its process or disk."""

import pytest

from cluster.kinds.server import KIND
from node.faults.fields import FILES
from tests.cluster.pairs.plan import LASTING, fault_of
from tests.support.servers import ask, servers, toy_recipe

pytestmark = [
    pytest.mark.process,
    pytest.mark.long(10, core=True),
    pytest.mark.tracing,
]
ENDING = ("kill", "stop", "crashloop", "disk-powercut", "disk-torn")
"""A node that is down cannot lose power."""
UNDER = [
    verb
    for verb in LASTING
    if verb.name in KIND.verbs and verb.group in ("node", "disk") and verb.name not in ENDING
]


def test_a_cut_under_another_fault_loses_the_unsynced_word_and_no_other(home):
    assert len(UNDER) >= 8
    with servers(home, toy_recipe(home), nodes=1, power_loss=True) as cluster:
        address, synced = cluster.server_endpoints()[1], ""
        for verb in UNDER:
            synced += verb.name
            assert [ask(address, x) for x in (f"sync {verb.name}", "write lost")] == ["ok", "ok"]
            fault = fault_of(verb, 1, 1, is_mild=verb.name == "throttle")
            cluster.act(verb.name, "n1", **fault.options)
            cluster.disk.powercut(1)
            assert (cluster.spec.node_dir(1) / FILES / "words.log").read_text() == synced, fault
            cluster.node.heal("all")
            cluster.wait_ready(60)
