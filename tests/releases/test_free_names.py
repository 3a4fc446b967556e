"""A new word never takes a name that users were free to use.

The lists here are what the releases took. If a test fails, choose another word, or let the user's name win.
"""

import contextlib
import dataclasses
import re
import sys
from functools import cache
from pathlib import Path

import click
import pytest
from msgspec.structs import replace

from cluster.chaos.plan.request import TestRequest
from cluster.chaos.scenario import files as scenarios
from cluster.chaos.scenario.files import load
from cluster.chaos.scenario.kinds import NEMESES
from cluster.chaos.workloads import WORKLOADS
from cluster.chaos.workloads.catalog import is_file, located
from cluster.faults.actions import ACTIONS_BY_NAME
from cluster.kinds.server.clients.runner import PLACES
from cluster.kinds.server.find import find_server
from cluster.kinds.server.placeholders import fill
from cluster.kinds.server.recipe import RECIPES, names_in, read_recipe, recipe_of
from cluster.kinds.server.system_format import tables_of
from cluster.knobs.presets import PRESETS
from cluster.search.space import Space
from cluster.search.state import Setup
from cluster.sim.scenario import simulate_scenario
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.endpoints import APIS
from cluster.system.exits import CommandError, UsageError
from cluster.system.parts import Part
from cluster.view import selectors
from cluster.view.selectors import SELECTORS, select
from dashboard.cli.main import raftdeck
from dashboard.cli.setup import docs
from dashboard.course import catalogue
from node.kv import reserved
from tests.releases.history import RELEASES, ROOT, git, skip_without
from tests.support.frames import frame_of, node_frame
from tests.support.servers import servers, toy_recipe

TAKEN_FROM_STEPS = "all down follower followers frozen leader majority minority n3 newest random up"
TAKEN_FROM_PARTS = f"{TAKEN_FROM_STEPS} coordinator first leaders others"
TAKEN_FROM_FAULTS = (
    "client-cut client-delay client-hang client-one-way delay duplicate kill loss none one-way partition"
    " pause powercut"
)
WORDS = {*re.findall(r"[a-z]\w+", " ".join(SELECTORS)), *TAKEN_FROM_PARTS.split(), "future"}
WORDS |= {"any", "each", "it", "learner"}
OWN_FAULT = """
[faults.{name}]
begin = [{{ command = "touch done" }}]
prove = {{ command = "test -e done" }}
"""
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


@pytest.mark.long(1, core=True)
def test_a_fault_can_have_every_name_that_it_could_have():
    def read(word):
        fault = {"begin": [{"command": "true"}], "prove": {"command": "true"}}
        recipe_of({"ports": ["a"], "run": [{"command": "true"}], "faults": {word: fault}})

    words = {*WORDS, *NEMESES, *ACTIONS_BY_NAME, *shipped_faults(), *TAKEN_FROM_FAULTS.split()}
    assert refused(words, read) == TAKEN_FROM_FAULTS.split()


def shipped_faults():
    return [name for path in RECIPES.glob("*.toml") for name in read_recipe(path).faults]


def beside(recipe, directory, fault):
    """Write a system of one node of a recipe, and one node of a program that declares a fault."""
    toy_recipe(directory, "[role]", "[role]\noverlap_s = 1", OWN_FAULT.format(name=fault))
    parts = f'first_part = {{ recipe = "{recipe}", nodes = 1 }}, app = {{ recipe = "toy.toml", nodes = 1 }}'
    (path := directory / "system.toml").write_text(f'clients = "app"\nparts = {{ {parts} }}')
    return path


@pytest.mark.parametrize("name", read_recipe(RECIPES / "etcd.toml").faults)
def test_a_users_fault_hides_only_that_of_a_shipped_recipe(tmp_path, name):
    def owners(recipe):
        declared = find_server(beside(recipe, tmp_path, name)).declared
        return [one.nodes for one in declared if one.name == name]

    (tmp_path / "etcd").symlink_to(sys.executable)
    assert owners("./etcd") == [(2,)]
    assert owners("toy.toml") == [(1,), (2,)]


@pytest.mark.long(10, core=True)
@pytest.mark.process
def test_random_takes_the_users_fault_and_etcds_nodes_keep_their_action(home, pinned_etcd):
    with servers(home, beside(pinned_etcd, home, "compact"), nodes=2) as cluster:

        def nodes(selector, name, seed=0):
            return cluster.act("fault", selector, name=name, seed=seed).nodes

        assert {nodes("random", "compact", seed) for seed in range(6)} == {(2,)}
        assert nodes("first_part:random", "compact") == nodes("random", "defragment") == (1,)
        with pytest.raises(UsageError, match="declared for n1, but not for n2"):
            nodes("n2", "defragment")


@pytest.mark.long(1, core=True)
def test_a_recipes_search_setting_wins_over_one_of_raftdecks_nodes(tmp_path, monkeypatch):
    names = Space(TestRequest()).settings
    table = "[search.settings]\n" + "".join(f'{x} = {{ args = "{x}" }}\n' for x in names)
    (tmp_path / "etcd").symlink_to(sys.executable)
    monkeypatch.setenv("PATH", str(tmp_path))
    recipe = (RECIPES / "etcd.toml").read_text()
    (path := tmp_path / "mine.toml").write_text(
        re.sub(r"(?s)\[search.settings].*?(?=\[lists)", table, recipe)
    )
    space = Space(TestRequest(program=NodeProgram.of_server(path)))
    plain = Setup(3, space.workloads[0])
    setup = replace(plain, settings=names)
    scenario = space.scenario(setup, [], 1)
    assert scenario == space.scenario(plain, [], 1)
    assert space.plan(setup, scenario).program.server.args == names


def test_a_part_wins_over_a_selector_that_came_later(monkeypatch):
    monkeypatch.setitem(selectors._SETS, "future", lambda frame: [1])
    parts = Part(name="region", nodes=(1, 2)), Part(name="future", nodes=(3,))
    frame = dataclasses.replace(frame_of(*map(node_frame, (1, 2, 3))), parts=parts)
    assert [select(x, frame).nodes for x in ("region:all", "future")] == [(1, 2), (3,)]


def test_a_users_file_wins_over_a_shipped_recipe_or_workload_of_its_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in RECIPES.glob("*.toml"):
        toy_recipe(tmp_path).rename(path.name)
        assert find_server(path.name).recipe.install == "ask a friend"
    for name in WORKLOADS:
        assert located(f"{name}.py") == str(tmp_path / f"{name}.py")
        assert not is_file(name)


def test_no_further_word_hides_a_users_file_or_parameter():
    assert sorted(APIS) == ["etcd", "kafka"], "--server takes any other word for a path"
    assert sorted(PRESETS) == ["classroom", "cloud", "global", "none", "slow"], "so does --hardware"
    assert " ".join(PLACES) == "address host port addresses node ports endpoints"


def found_by_docs(release, directory):
    """Return the file for each name that `raftdeck docs` of a release resolves."""
    skip_without(release)
    for path in git("ls-tree", "-r", "--name-only", release, "docs").decode().split():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).touch()
    old = {"__file__": str(directory / "dashboard/cli/setup/docs.py")}
    source = git("show", f"{release}:dashboard/cli/setup/docs.py").decode()
    exec(source.partition("@verb(")[0], old)
    pages, found = old["_pages"](), {}
    old.update(_pages=lambda: pages, _advice=lambda *_: "")
    paths = [Path(x) for x in (*pages, *old.get("_REPLACED", ()))]
    for name in {str(x) for path in paths for x in (path, path.name, *path.parents[:-1])}:
        with contextlib.suppress(CommandError):  # it was ambiguous
            found[name] = old["_find"](name).relative_to(directory)
    return found


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("release", RELEASES[RELEASES.index("c2ccc13") :])  # with `raftdeck docs`
def test_every_name_of_a_page_or_example_keeps_its_subject(release, tmp_path, monkeypatch):
    monkeypatch.setattr(docs, "_pages", cache(docs._pages))

    def find(name):
        try:
            return docs._find(str(name))
        except CommandError as error:
            return f"{name}: {error}"

    released, wrong = found_by_docs(release, tmp_path), {}
    assert "tutorial" in released
    for name, file in released.items():
        subject = ROOT / file if (ROOT / file).exists() else find(file)  # a page may be merged
        if (found := find(name)) != subject or isinstance(found, str):
            wrong[name] = str(file), str(found)
    assert wrong == {}
