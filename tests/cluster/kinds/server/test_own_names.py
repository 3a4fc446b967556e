"""A name that the user chose wins over one that comes with raftdeck."""

import re
import sys

import pytest
from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import find_server
from cluster.kinds.server.recipe import RECIPES, read_recipe
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.catalog import is_file, located
from cluster.testing.search.space import Space
from cluster.testing.search.state import Setup
from tests.support.servers import servers, toy_recipe

OWN_FAULT = """
[faults.{name}]
begin = [{{ command = "touch done" }}]
prove = {{ command = "test -e done" }}
"""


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


def test_a_users_file_wins_over_a_shipped_recipe_or_workload_of_its_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in RECIPES.glob("*.toml"):
        toy_recipe(tmp_path).rename(path.name)
        assert find_server(path.name).recipe.install == "ask a friend"
    for name in WORKLOADS:
        assert located(f"{name}.py") == str(tmp_path / f"{name}.py")
        assert not is_file(name)
