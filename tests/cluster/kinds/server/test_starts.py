"""`[[start]]` tells the first start from later ones, and chooses the node that bootstraps after all have died."""

import json

import pytest

from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.local import ACT_TIMEOUT_S
from cluster.emulator.supervisor.inject.faults import heal_timeout_s
from cluster.kinds.server.find import find_server
from cluster.kinds.server.recipe import START_TIMEOUT_S_MAX
from tests.support.servers import ask, servers, toy_recipe
from tests.support.waiting import until

STARTS = """
[[start]]
when = "first"
on = "first"
args = "--found"

[[start]]
when = "later"
command = ["sh", "-c", "touch words.log; wc -c <words.log"]
expect = '(?P<size>\\d+)'
args = "--at={found.size}"

[[start]]
when = "bootstrap"
rank = "{found.size}"
command = "touch chosen"
args = "--bootstrap"
"""


def words(cluster):
    cluster.wait_ready(90)
    return [" ".join(json.loads(ask(x, "words"))) for x in cluster.server_endpoints().values()]


@pytest.mark.long(10)
@pytest.mark.process
def test_after_all_nodes_have_died_the_most_advanced_one_bootstraps(home):
    recipe = toy_recipe(home, more=STARTS)
    with servers(home, recipe) as cluster:
        assert words(cluster) == ["--found", "", ""]
        for node, size in ((1, 9), (2, 3), (3, 10)):
            ask(cluster.server_endpoints()[node], f"sync {'x' * size}")
        cluster.node.restart("n3")
        assert words(cluster) == ["--found", "", "--at=10"]
        cluster.node.kill("all")
        cluster.node.start("n1")
        waits = "no node runs; it waits for n2,n3, to choose who bootstraps"
        cluster.wait_for(lambda x: x.node(1).server and x.node(1).server.problem == waits, 60)
        cluster.node.start("down")
        assert words(cluster) == ["--at=9", "--at=3", "--at=10 --bootstrap"]
        assert [path.parts[-3] for path in home.glob("data/*/files/chosen")] == ["n3"]
        ask(cluster.server_endpoints()[2], f"sync {'x' * 7}")
    with servers(home, recipe) as cluster:
        assert words(cluster) == ["--at=9", "--at=10 --bootstrap", "--at=10"]
        cluster.node.restart("all")
        assert words(cluster) == ["--at=9", "--at=10 --bootstrap", "--at=10"]


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.parametrize(("new", "old", "said"), [(2, 1, "--at=0 --bootstrap"), (1, 2, "--at=0")])
def test_a_node_that_was_never_ready_is_joined_only_if_it_founds_the_cluster(home, new, old, said):
    more = STARTS + '[ready]\ncommand = "test ! -e slow"'
    with servers(home, toy_recipe(home, more=more), nodes=2) as cluster:
        assert len(list(home.glob("data/started/n?"))) == 2, "it was ready before that was stored"
        cluster.node.kill("all")
        (home / f"data/started/n{new}").unlink()
        (slow := home / f"data/n{new}/files/slow").touch()
        for node in (new, old):
            cluster.node.start(f"n{node}")
            until(lambda node=node: is_answering(cluster, node))
        slow.unlink()
        assert words(cluster)[old - 1] == said
        until((home / f"data/started/n{new}").exists)
        cluster.node.restart(f"n{old}")
        assert words(cluster)[old - 1] == "--at=0"


def is_answering(cluster, node):
    try:
        return ask(cluster.server_endpoints()[node], "words")
    except OSError:
        return False


@pytest.mark.long(10)
@pytest.mark.process
def test_a_wiped_first_node_does_not_found_a_second_cluster(home):
    with servers(home, toy_recipe(home, more=STARTS), nodes=2) as cluster:
        cluster.file.wipe("n1", seconds=600)
        assert words(cluster) == ["--at=0", ""]


@pytest.mark.long(10)
@pytest.mark.process
def test_a_start_command_that_fails_ends_the_node_with_its_output(home):
    more = STARTS.replace("wc -c <words.log", "echo no position")
    with (
        servers(home, toy_recipe(home, more=more), nodes=1) as cluster,
        pytest.raises(
            OperationFailedError, match=r"start 2: the command printed nothing .*'no position'"
        ),
    ):
        cluster.node.restart("n1")


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('"later"', '"again"', "there is no 'again'"),
        ("--found", "{found.size}", "start 1 args: {found.size} has no value here"),
        ('rank = "{found.size}"', 'rank = "{found.term}"', "start 3 rank: {found.term} has no value"),
        ('on = "first"', 'rank = "1"', "start 1 rank: give it once"),
        ('command = "touch chosen"', 'on = "first"', "start 3 on: `rank` chooses"),
        ('command = "touch chosen"', 'expect = "x"', "start 3 expect: needs a command"),
        ("--found", "'", "start 1 args: no closing quotation"),
    ],
)  # fmt: skip
def test_a_mistake_in_a_start_names_its_place(tmp_path, old, new, said):
    with pytest.raises(UsageError) as raised:
        find_server(toy_recipe(tmp_path, more=STARTS.replace(old, new, 1)))
    assert said in str(raised.value)


def test_args_need_a_place_in_a_run_command(tmp_path):
    with pytest.raises(
        UsageError, match=r"start 1 args: no \[\[run\]\] command has the word \{args\}"
    ):
        find_server(toy_recipe(tmp_path, " {args}", "", STARTS))


def test_a_heal_outlasts_the_slowest_start_and_its_caller_outlasts_the_heal():
    assert START_TIMEOUT_S_MAX < heal_timeout_s(START_TIMEOUT_S_MAX * 1000) < ACT_TIMEOUT_S
