"""The table of role changes is what the core does, and what the page on Raft shows."""

import ast
import re
from pathlib import Path

import pytest

import node.raft
from node.raft import all_roles, candidate, core, leader
from node.raft.roles import TRANSITIONS
from node.raft.types import NO_NODE
from tests.node.raft.transcript_files import PAGE, SCENARIOS, perform

EDGES = {
    (role, event, after) for event, (before, after) in TRANSITIONS.items() for role in before
}  # fmt: skip


def test_the_page_on_raft_shows_the_table():
    def name(role):
        return role.value.replace("_", "-")

    section = PAGE.read_text(encoding="utf-8").split("\n## Roles\n")[1].split("\n## ")[0]
    assert re.findall(r"(?m)^\| .*", section)[1:] == [
        f"| {', '.join(map(name, before))} | {event} | {name(after)} |"
        for event, (before, after) in TRANSITIONS.items()
    ]


def test_only_one_function_changes_the_role():
    setters = [
        f"{path.stem}.{function.name}"
        for path in Path(node.raft.__file__).parent.glob("*.py")
        for function in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(function, ast.FunctionDef)
        for each in ast.walk(function)
        if isinstance(each, ast.Attribute) and each.attr == "role"
        if isinstance(each.ctx, ast.Store)
    ]
    assert sorted(setters) == ["all_roles.change_role", "state._init_volatile"]


@pytest.mark.long(1, core=True)
def test_the_scenarios_take_every_transition_of_the_table_and_no_other(monkeypatch):
    taken, change_role = set(), all_roles.change_role

    def recording(self, event, now, leader=NO_NODE):
        before = self.role
        change_role(self, event, now, leader)
        taken.add((before, event, self.role))

    for rules in (all_roles, candidate, core, leader):
        monkeypatch.setattr(rules, "change_role", recording)
    for path in SCENARIOS:
        if path.stem not in ("clients", "disk"):
            perform(path.read_text(encoding="utf-8"))
    assert taken == EDGES
