"""`[[init]]` runs once after all nodes have started, and `after` lets a node wait for the first."""

import pytest

from cluster.common.exits import UsageError, WaitTimeoutError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.servers import why_not_ready
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import find_server, spec_for
from tests.support.servers import servers, toy_recipe

pytestmark = pytest.mark.process

JOIN = """
import pathlib, socket, sys
log = pathlib.Path("../../attempts")
log.open("a").write("x")
for port in sys.argv[1:]:
    socket.create_connection(("127.0.0.1", int(port)))
if len(log.read_text()) < 2:
    sys.exit("not yet")
for node in ("n1", "n2"):
    pathlib.Path(f"../../{node}/files/role").open("a").write(" joined")
"""
INIT = """expect = "joined"

[lists.ports]
each = "{port.client}"
words = true

[[init]]
command = "{program} -IS {recipe_dir}/join.py {lists.ports}"
"""


@pytest.mark.long(3)
def test_an_init_that_makes_the_nodes_ready_is_retried_and_then_never_repeated(home):
    (home / "join.py").write_text(JOIN)
    recipe, attempts = toy_recipe(home, more=INIT), home / "data" / "attempts"
    with servers(home, recipe, nodes=2) as cluster:
        assert attempts.read_text() == "xx"
        cluster.node.restart("n1")
        cluster.wait_ready(90)
    with servers(home, recipe, nodes=2):
        assert attempts.read_text() == "xx"
    assert "not yet" in (home / "data" / "n1" / "node.log").read_text()


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("echo no such user; exit 3", "init 2: sh exited with code 3: 'no such user'"),
        ("echo joining; exec sleep 600", "init 2 has not ended: 'joining'"),
    ],
)
def test_an_init_that_never_succeeds_keeps_the_cluster_from_being_ready(home, script, said):
    init = f'[[init]]\ncommand = "true"\n[[init]]\ncommand = ["sh", "-c", "{script}"]'
    program = NodeProgram.of_server(toy_recipe(home, more=init))
    with LocalCluster.launch(ClusterSpec("real", home / "data", 1), program) as cluster:
        cluster.wait_for(lambda frame: said in str((why_not_ready(frame) or (0, ""))[1]), 60)
        with pytest.raises(WaitTimeoutError, match=f"n1 is not ready: {said}"):
            cluster.wait_ready(0.1)


@pytest.mark.long(3)
def test_the_others_wait_for_the_first_node_but_only_before_their_first_start(home):
    more = """expect = "boss|worker"\n[[setup]]\non = "others"\ncommand = "cp ../../n1/files/role copy"\n"""
    recipe = toy_recipe(home, "ports =", 'after = "first"\nports =', more)
    recipe.write_text(recipe.read_text().replace('text = "boss"', 'text = "starting"'))
    spec, role = ClusterSpec("real", home / "data", 2), home / "data" / "n1" / "files" / "role"
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_for(
            lambda x: x.node(2).server and x.node(2).server.problem == "it waits for n1", 60
        )
        cluster.wait_for(lambda _: role.exists(), 60)
        role.write_text("boss")
        cluster.wait_ready(90)
        assert (spec.node_dir(2) / "files" / "copy").read_text() == "boss"
        cluster.wait_for(lambda _: (spec.node_dir(2) / "STARTED").exists(), 60)
    role.write_text("needs the others")
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_for(lambda x: x.node(2).server and x.node(2).server.ready, 60)


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("ports =", 'after = "n1"\nports =', "after: there is no 'n1'"),
        ("[role]", '[[init]]\ncommand = "{program} {nope}"\n[role]', "init 1 command: there is no placeholder"),
        ("[role]", '[lists.a]\neach = ""\nof = "rest"\n[role]', "lists.a.of: there is no 'rest'"),
        ("[role]", "[role]\nleaders = 0", "role.leaders: Expected int >= 1"),
        ("[role]", '[role]\nleaders = "all"', "role.leaders: "),
        ("[role]", "[role]\noverlap_s = inf", "role.overlap_s: "),
        ("[role]", "[role]\nleaders = 2\ncommit = '(1)'", "role.commit: the indexes of several leaders"),
    ],
)  # fmt: skip
def test_a_mistake_in_a_step_or_a_number_of_leaders_names_its_key(tmp_path, old, new, said):
    path = toy_recipe(tmp_path, old, new)
    with pytest.raises(UsageError) as caught:
        find_server(path)
    assert str(caught.value).startswith(f"{path}: {said}")


@pytest.mark.parametrize(("text", "leaders"), [("2", 2), ('"many"', None)])
def test_the_number_of_leaders_reaches_the_spec(tmp_path, text, leaders):
    server = find_server(toy_recipe(tmp_path, more=f"leaders = {text}"))
    spec = spec_for(server, ClusterSpec("a", tmp_path, 4))
    assert [(x.nodes, x.leaders) for x in spec.parts] == [((1, 2, 3, 4), leaders)]
    assert ClusterSpec.from_json(spec.to_json(), tmp_path) == spec
