"""An operator's action needs no proof, and may fail."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.common.exits import UsageError
from cluster.kinds.server.find import find_server
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.judges import judge_run
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.check.budget import Budget
from tests.support.servers import servers, toy_recipe
from tests.support.waiting import until

ACTIONS = """
[faults.tidy]
action = true
begin = [{ command = "true" }]
[faults.fatal]
action = true
begin = [{ command = ["sh", "-c", "touch begun; sleep 600"], timeout_s = 60, retry = true }]
"""


def test_an_action_that_moves_its_node_is_refused(tmp_path):
    more = ACTIONS.replace('command = "true"', 'node = "kill"')
    with pytest.raises(UsageError, match="an action has only commands"):
        find_server(toy_recipe(tmp_path, more=more))


@pytest.mark.long(3)
@pytest.mark.process
def test_a_scenario_continues_and_passes_after_an_action_whose_node_was_killed(home):
    def kill(pid):
        until((home / "data/n1/files/begun").exists)
        os.kill(pid, signal.SIGKILL)

    steps = (
        Step(do=parse_command("node fault n1 fatal")),
        Step(do=parse_command("node fault n2 tidy")),
    )
    evidence = Evidence(Scenario("t", seconds=0, step=steps), 1, actions=["fatal", "tidy"])
    with (
        ThreadPoolExecutor() as pool,
        servers(home, toy_recipe(home, more=ACTIONS), nodes=2) as cluster,
    ):
        assert [one.is_action for one in cluster.frame().declared] == [True, True]
        pool.submit(kill, cluster.frame().node(1).process.pid)
        list(Player(cluster, evidence, lambda: 0).play())
        evidence.take(one for one in cluster.faults() if one.action == "fault")
    fatal, tidy = evidence.faults.values()
    assert (fatal.strikes, "the node has ended" in fatal.proof, tidy.strikes) == (0, True, 1)
    assert evidence.notes == ["an action had no effect: node fault n1 fatal"]
    assert judge_run(evidence, home, Budget()).judgement.verdict == "pass"
    assert json.loads((home / "data/CLUSTER.json").read_text())["declared"] == []
