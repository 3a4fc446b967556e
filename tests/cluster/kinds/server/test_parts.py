"""A recipe with parts runs different programs in one cluster."""

import json
import time

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, prepare_data_dir
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import find_server, spec_for
from cluster.kinds.server.layout import PortPair
from cluster.kinds.server.placeholders import Filler
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import (
    AimedStep,
    Nemesis,
    Scenario,
    ScenarioCluster,
    Step,
)
from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.kinds.server.settings import sized
from tests.support.commands import call_raftdeck
from tests.support.parts import system_recipe
from tests.support.servers import ask, servers, toy_recipe


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("[parts.store]", 'ports = ["a"]\n[parts.store]', "ports: with parts, this belongs into"),
        ("[parts.store]", 'client = "app"\n[parts.store]', "unknown field client (did you mean 'clients'?)"),
        ("[parts.store]", 'clients = "ap"\n[parts.store]', "clients: there is no part 'ap'"),
        ("[parts.store]", "[parts.leader]", "parts.leader: this word has another meaning"),
        ("[parts.store]", "[parts.n2]", "parts.n2: this word has another meaning"),
        ("[parts.store]", "[parts.Store]", "parts.Store: a name has up to 16 small letters"),
        ("[parts.store]", "[[parts.store]]", "parts: write a table [parts.NAME]"),
        ("[parts.store]", '[parts.lone]\nrecipe = "toy.toml"\n[parts.store]', "name the part that serves clients"),
        ("nodes = 2", "nodes = 0", "parts.store: nodes: Expected int >= 1"),
        ("nodes = 2", "nodes = 14", "parts: they have 17 nodes together"),
        ("nodes = 2", "node = 2", "parts.store: unknown field node (did you mean 'nodes'?)"),
        ("nodes = 2", 'ports = ["a"]', "parts.store: ports: cannot be combined with `recipe`"),
        ("nodes = 2", 'after = "app"', "parts.store: after: a part can wait only for parts above it"),
        ("toy.toml", "ectd", "parts.store: recipe: there is no 'ectd' (did you mean 'etcd'?)"),
        ("toy.toml", "system.toml", "parts.store: "),
        ("toy.toml", "", "parts.store: give `ports` and [[run]], or name a recipe"),
        ('after = "store"', 'after = "stor"', "parts.app: after: there is no 'stor'"),
        ("parts.store.client", "parts.store.http", "parts.app: run 1 command: there is no placeholder"),
        ("overlap_s = 0.5", "", "parts.app: role: add overlap_s"),
        ("overlap_s = 0.5", "leaders = 4", "parts.app: role.leaders: 4 leaders need"),
    ],
)  # fmt: skip
def test_a_mistake_in_a_part_names_its_file_part_and_key(tmp_path, old, new, said):
    path = system_recipe(tmp_path, old, new)
    with pytest.raises(UsageError) as caught:
        find_server(path)
    assert str(caught.value).startswith(f"{path}: {said}")


def test_placeholders_count_within_a_part_and_reach_the_others(tmp_path):
    lists = '[parts.app.lists.far]\neach = "{name}={port.other}"\nof = "store"\n'
    lists += '[parts.app.lists.near]\neach = "{index}"\nof = "others"\n[parts.app.role]'
    server = find_server(system_recipe(tmp_path, "[parts.app.role]", lists), ["-v"])
    layout = {n: {"client": PortPair(10 + n, 0), "other": PortPair(20 + n, 0)} for n in (1, 2)}
    layout |= {n: {"http": PortPair(30 + n, 0)} for n in (3, 4, 5)}
    config = ClusterSpec("a", tmp_path, 5).node_config(4, tmp_path)
    text = "{name} {index}/{nodes} {first.http} {parts.store.client} {lists.far} {lists.near}"
    assert Filler(server.of_node(4), config, layout).text(text) == (
        "n4 2/3 33 127.0.0.1:11,127.0.0.1:12 n1=21,n2=22 1,3"
    )
    assert [server.of_node(node).args for node in (1, 4)] == [(), ("-v",)]


def test_the_recipe_decides_the_size_and_a_stored_cluster_keeps_its_parts(tmp_path):
    server, data = find_server(system_recipe(tmp_path)), tmp_path / "data"
    with pytest.raises(UsageError, match=r"system has 5 nodes \(2 of store, 3 of app\), not 4"):
        spec_for(server, ClusterSpec("a", data, 4))
    data.mkdir()
    stored = prepare_data_dir(spec_for(server, ClusterSpec("a", data)))
    other = find_server(
        system_recipe(
            tmp_path, "nodes = 2\n\n[parts.app]\nnodes = 3", "nodes = 3\n[parts.app]\nnodes = 2"
        )
    )
    with pytest.raises(
        UsageError, match="with 2 of store, 3 of app, but the recipe has 3 of store"
    ):
        prepare_data_dir(spec_for(other, stored))


@pytest.mark.parametrize(
    "keys",
    [
        {"step": (Step(do=parse_command("node kill etcd:leader")),)},
        {"step": (Step(do=parse_command("net cut app:leader --peer etcd:all")),)},
        {"step": (Step(expect=parse_expectation("etcd:leader=1")),)},
        {"nemesis": Nemesis(("kill",), on="etcd:random")},
    ],
)
def test_a_scenario_that_names_a_missing_part_is_refused_before_it_runs(tmp_path, keys):
    program = NodeProgram.of_server(system_recipe(tmp_path))
    assert sized(Scenario("t", cluster=ScenarioCluster(nodes=3)), program).cluster.nodes == 5
    with pytest.raises(UsageError, match="there is no part 'etcd'"):
        sized(Scenario("t", **keys), program)


@pytest.mark.parametrize(("asked", "noted"), [({}, False), ({"nodes": 4}, True)])
def test_only_a_size_that_a_scenario_has_chosen_gets_a_note(tmp_path, asked, noted):
    program = NodeProgram.of_server(system_recipe(tmp_path, "nodes = 3", "nodes = 4"))
    scenario = sized(Scenario("t", cluster=ScenarioCluster(**asked)), program)
    assert (scenario.cluster.nodes, bool(scenario.changes)) == (6, noted)


@pytest.mark.long(1)
@pytest.mark.parametrize("words", [("up", "--detach"), ("test", "random"), ("run", "--", "true")])
def test_a_command_refuses_every_size_but_that_of_the_parts(tmp_path, words):
    verb, *rest = words
    done = call_raftdeck(verb, "--server", str(system_recipe(tmp_path)), "-n", "3", *rest)
    assert done.returncode == 2, done
    assert "system has 5 nodes (2 of store, 3 of app), not 3" in done.stderr


def test_a_nemesis_strikes_only_the_nodes_and_links_that_it_is_given():
    nemesis = Nemesis(("partition", "one-way", "kill"), 1, on="app:leader", peer="etcd:all")
    steps = Scenario("t", seconds=100, nemesis=nemesis).steps_of(1)
    check(Scenario("t", seconds=100, step=tuple(steps)))
    assert not any(isinstance(step, AimedStep) for step in steps)
    assert {" ".join(str(x.do).split()[:3] + str(x.do).split()[5:]) for x in steps} == {
        "node kill app:leader",
        *(f"net {verb} app:leader --peer etcd:all" for verb in ("cut", "mute", "deaf")),
    }


@pytest.mark.process
@pytest.mark.long(10)
def test_parts_start_in_order_find_each_other_and_are_struck_one_by_one(home):
    recipe = system_recipe(home)
    with servers(home, recipe) as cluster:
        store, app = cluster.server_endpoints("store"), cluster.server_endpoints()
        assert (list(store), list(app)) == ([1, 2], [3, 4, 5])
        assert json.loads(ask(app[4], "words")) == [",".join(store.values())]
        assert call_raftdeck("endpoints", "store:client").stdout == ",".join(store.values()) + "\n"
        cluster.wait_for("leaders=2", 60)
        assert cluster.net.cut("n3", peer="store").nodes == (3,)
        assert set(cluster.frame().faults[0].links) == {(1, 3), (2, 3), (3, 1), (3, 2)}
        assert cluster.node.kill("store").nodes == (1, 2)
        cluster.node.restart("n4")  # it does not wait for the store again
        cluster.wait_for("app:healthy=all", 60)
        status = call_raftdeck("status", "--json", "--wait", "leader=1").stdout
        assert json.loads(status)["leaders_by_part"] == {"store": [], "app": [3]}
    assert not cluster.run_dir.exists()
    toy_recipe(home, more='overlap_s = 1\nexpect = "never"')
    with LocalCluster.launch(cluster.spec, NodeProgram.of_server(recipe)) as again:
        frame = again.wait_for(
            lambda x: x.node(3).server and "(n1,n2)" in x.node(3).server.problem, 60
        )
        assert frame.node(3).server.problem == "it waits for store (n1,n2)"
        assert again.server_endpoints() == app


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_two_leaders_of_one_part_fail_the_test(home):
    def asked_s(frame):
        return min(frame.node(node).server.ready_ns for node in (3, 4)) / 1e9

    def run():
        with Deck(home / "out").cluster(server=system_recipe(home)) as cluster:
            role = cluster.spec.node_dir(4) / "files" / "role"
            role.write_text("boss")
            for _ in range(15):  # as many answers of both, however slow the machine is
                since_s = time.monotonic()
                cluster.wait_for(
                    lambda x, s=since_s: {3, 4} <= {*x.claimants()} and asked_s(x) > s, 60
                )
            role.write_text("worker")

    with pytest.raises(VerdictError, match="n3 and n4 both claimed to lead app for at least"):
        run()
