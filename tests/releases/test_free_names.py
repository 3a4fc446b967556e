"""A new word never takes a name that users were free to use.

The lists here are what the releases took. If a test fails, choose another word, or let the user's name win.
"""

import re
from pathlib import Path

import click
import pytest

from cluster.chaos.scenario import files as scenarios
from cluster.chaos.scenario.files import load
from cluster.kinds.server.placeholders import fill
from cluster.kinds.server.recipe import names_in
from cluster.kinds.server.system_format import tables_of
from cluster.sim.scenario import simulate_scenario
from cluster.system.exits import UsageError
from cluster.view.selectors import SELECTORS
from dashboard.cli.main import raftdeck
from dashboard.course import catalogue
from node.kv import reserved
from tests.releases.history import ROOT, git, skip_without

TAKEN_FROM_STEPS = "all down follower followers frozen leader majority minority n3 newest random up"
TAKEN_FROM_PARTS = f"{TAKEN_FROM_STEPS} coordinator first leaders others"
WORDS = {*re.findall(r"[a-z]\w+", " ".join(SELECTORS)), *TAKEN_FROM_PARTS.split(), "future"}
SCENARIO = """\
title = "Mine."
seconds = 3
cluster = {{ nodes = 3 }}
workload = {{ kind = "register", rate = 10 }}
step = [{steps}]
"""


def refused(words, read):
    found = []
    for word in sorted(words):
        try:
            read(word)
        except (UsageError, ValueError):
            found.append(word)
    return found


@pytest.fixture
def future_selector(monkeypatch):
    monkeypatch.setitem(SELECTORS, "future", "a selector of the next release")


def test_a_step_can_have_every_name_that_it_could_have(tmp_path, future_selector):
    def read(word):
        steps = f'{{ do = "node kill n1", name = "{word}" }}, {{ do = "node start {word}" }}'
        (tmp_path / "mine.toml").write_text(SCENARIO.format(steps=steps))
        load(tmp_path / "mine.toml")

    assert refused(WORDS, read) == sorted(TAKEN_FROM_STEPS.split())


def test_a_part_can_have_every_name_that_it_could_have(future_selector):
    def read(word):
        tables_of({"parts": {word: {"recipe": "etcd"}}})

    assert refused(WORDS, read) == sorted(TAKEN_FROM_PARTS.split())


@pytest.mark.long(1, core=True)
def test_leaders_is_the_selector_until_a_step_takes_the_name(tmp_path):
    steps = """
        { at = 1, do = "net delay leaders --by 1ms --for 100ms" },
        { at = 1.2, do = "net delay followers --by 1ms --for 100ms", name = "leaders" },
        { at = 1.4, do = "net delay leaders --by 2ms --for 100ms" },
    """
    (tmp_path / "mine.toml").write_text(SCENARIO.format(steps=steps))
    faults = simulate_scenario(load(tmp_path / "mine.toml"), 1, tmp_path).evidence.faults
    leader, followers, named = (set(fault.nodes) for fault in faults.values())
    assert (len(leader), named) == (1, {1, 2, 3} - leader) == (1, followers)


def test_a_users_file_wins_over_each_scenario_and_lesson_that_came_later(tmp_path, monkeypatch):
    skip_without("c2ccc13")
    files = git("ls-tree", "-r", "--name-only", "c2ccc13").decode().split()
    old = [Path(x) for x in files if x.endswith(".toml")]
    shipped = {*scenarios.names(), *scenarios.stages(), *scenarios.OPTIONAL_STAGES}
    shipped -= {x.stem for x in old if x.parent.name in ("scenarios", "stages")}
    lessons = catalogue.course().keys() - {
        x.stem.partition("-")[2] for x in old if x.parent.name == "lessons"
    }
    assert {"raft-retries", "gossip"} <= shipped | lessons
    monkeypatch.chdir(tmp_path)
    for name in shipped | lessons:
        Path(name).write_bytes(b"\x7fELF\xff")
    assert all(load(name).title != "Mine." for name in shipped), "a program is no scenario"
    assert all(catalogue.find(name) != Path(name) for name in lessons)
    for name in shipped | lessons:
        Path(name).write_text(SCENARIO.format(steps=""))
    assert [name for name in shipped if load(name).title != "Mine."] == []
    assert [name for name in lessons if catalogue.find(name) != Path(name)] == []


def test_no_new_verb_stands_where_a_cluster_can_be_named():
    context, found = click.Context(raftdeck), {}
    for name in raftdeck.list_commands(context):
        group = raftdeck.get_command(context, name)
        if isinstance(getattr(group, "default", None), str):
            found[name] = " ".join(sorted(group.list_commands(context)))
    assert found == {"leader": "show why", "runs": "ls prune show"}


def test_braces_that_were_plain_text_in_a_recipe_stay_so():
    text = '{} {1} {_x} {"a": 1} {a b} {a:b} {a/b} {a|b} {$a} {-a}'
    assert (names_in(text), fill(text, {})) == ([], text)


def test_no_further_key_is_reserved():
    skip_without("c2ccc13")
    released = {}
    exec(git("show", "c2ccc13:node/kv/reserved.py").decode(), released)
    assert released["_PATTERNS"] == reserved._PATTERNS, "give a new key the prefix PREFIX"
    assert released["LEASE_IDS"] == reserved.LEASE_IDS


def test_a_command_under_run_gets_no_new_variable_without_our_prefix():
    source = "".join(x.read_text() for x in (ROOT / "cluster/chaos/command").glob("*.py"))
    found = set(re.findall(r'"((?!RAFTDECK_)[A-Z]+_[A-Z_]+)"', source))
    assert found == {
        "ETCD_ENDPOINTS",
        "ETCDCTL_ENDPOINTS",
        "KAFKA_BOOTSTRAP_SERVERS",
        "SCHEMA_REGISTRY_URL",
    }  # each comes only with its option
