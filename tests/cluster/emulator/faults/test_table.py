from unittest.mock import Mock

import pytest

from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_NAME, OUTAGES, POWER_CUTS
from dashboard.cli.inject.faults import client, clock, disk, file, net
from dashboard.cli.inject.nodes import node
from node.faults.fields import FIELDS
from tests.support.steps import fault_parts

COMMANDS = {group.name: group for group in (node, disk, net, clock, file, client)}


def test_the_registry_and_the_command_line_know_the_same_verbs():
    assert list(ACTIONS_BY_NAME) == [action.name for action in ACTIONS]
    verbs = {f"{name} {word}" for name, group in COMMANDS.items() for word in group.commands}
    others = {"node add", "node exec"}  # one selects no node, and the other changes none
    assert {action.command for action in ACTIONS} == verbs - others
    assert {action.word for action in ACTIONS if action.group == "disk"} == set(FIELDS)


def test_an_undoing_verb_exists_and_applies_to_what_the_undone_one_leaves():
    for action in ACTIONS:
        if action.undone_by is not None:
            assert action.reversible
            assert action.undone_by in ACTIONS_BY_NAME
    leaves = {"kill": "killed", "stop": "stopped", "pause": "frozen", "disk-powercut": "killed"}
    for name, state in leaves.items():
        undoing = ACTIONS_BY_NAME[str(ACTIONS_BY_NAME[name].undone_by)]
        assert state in {s.value for s in undoing.applies_to}


@pytest.mark.parametrize("action", ACTIONS, ids=lambda action: action.name)
def test_an_action_explains_itself(action):
    command = COMMANDS[action.group].commands[action.word]
    assert action.example.startswith(f"raftdeck {action.group} {action.word} ")
    assert action.example in str(command.epilog)
    assert action.help in str(command.help)


@pytest.mark.parametrize("action", ACTIONS, ids=lambda action: action.name)
def test_the_command_line_reads_an_example_as_a_scenario_does(action):
    command = COMMANDS[action.group].commands[action.word]
    read = command.make_context(action.word, action.example.split()[3:]).params
    options = action.checked({name: read[name] for name in action.options if read[name]})
    assert (action, read["selector"], options) == fault_parts(action.example.split(" --seed")[0])


def test_disk_at_takes_the_selector_first(monkeypatch):
    cluster = Mock()
    cluster.act.return_value = ActionResult("disk-at", "n2", (2,), {"n2": "running"})
    monkeypatch.setattr("dashboard.cli.inject.nodes.attach", lambda _: cluster)
    disk.commands["at"].main(["n2", "wal.sync.before", "kill"], standalone_mode=False)
    options = {"point": "wal.sync.before", "effect": "kill"}
    cluster.act.assert_called_once_with("disk-at", "n2", seed=None, **options)


def test_a_result_is_one_json_document():
    result = ActionResult("kill", "random", (2,), {"n2": "killed"}, ("random picked n2",))
    assert result.encode()["schema"] == "raftdeck.action/1"


def test_every_power_cut_is_an_outage():
    assert "disk-torn" in POWER_CUTS
    assert POWER_CUTS <= OUTAGES
