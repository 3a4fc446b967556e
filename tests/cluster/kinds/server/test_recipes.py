"""Recipes are checked and filled before anything runs."""

import sys

import pytest

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.known import how_to_begin
from cluster.common.files.paths import SPEC_FILE, default_data_dir
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import MissingServerError, find_server, spec_for
from cluster.kinds.server.layout import PortPair, reserved_layout
from cluster.kinds.server.placeholders import Filler, node_placeholders
from tests.support.commands import call_raftdeck
from tests.support.servers import toy_recipe

LAYOUT = {
    n: {"client": PortPair(10 + n, 20 + n), "other": PortPair(30 + n, 40 + n)} for n in (1, 2, 3)
}


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("ports =", "port =", "unknown field port (did you mean 'ports'?)"),
        ('ports = ["client", "other"]', "", "missing key ports"),
        ('"other"', '"client"', "ports: give 1 to 8 different names"),
        ('"other"', "6379", "ports 2: Expected str"),
        (sys.executable, "", "program: is empty"),
        ("[[run]]", "[run]", "[run] must be [[run]]"),
        ("[[run]]", '[[run]]\non = "first"', 'run: no command has on = "others"'),
        ('"others"', '"rest"', "file 2 on: there is no 'rest'"),
        ('text = "worker"', "", "file 2: missing key text"),
        ('path = "role"', 'path = "../role"', "file 1 path: '../role'"),
        ('path = "role"', 'path = "{dir}/role"', "file 1 path: '{dir}/role'"),
        ("{listen.client}", "{listen.clint}", "run 1 command: there is no placeholder {listen.clint} (did"),
        ("{args}", "x={args}", "run 1 command: {args} must be a whole word"),
        ("{args}", "${FLAGS}", "run 1 command: write {env.FLAGS} for a variable"),
        ("{listen.client}", "{port.client}", "run 1 command: {port.client} belongs to the proxy"),
        ("{args}", "> log", "run 1 command: no shell runs a command"),
        ("{args}", "'open", "run 1 command: no closing quotation"),
        ("{program}", "{dir}/start", "run 1 command: {dir} cannot name the program"),
        ("[role]", '[role]\nport = "admin"', "role.port: there is no 'admin'"),
        ("[role]", '[role]\nget = "/"', "role: give only one of"),
        ("[role]", '[role]\nterm = "term"', "role.term: needs one group"),
        ('leader = "boss"', 'leader = "("', "role.leader: is not a valid regular expression"),
        ("[role]", '[lists.a]\neach = "{lists.a}"\n[role]', "lists.a.each: there is no placeholder"),
        ("[role]", '[lists.a]\neach = ""\nsep = ""\n[role]', "unknown field sep in lists.a"),
        ("[role]", '[lists.a]\n[role]', "lists.a: missing key each"),
        ("install", 'api = "etcd"\ninstall', 'ports: with api = "etcd", one must be named "peer"'),
        ("install", "start_timeout_s = 0\ninstall", "start_timeout_s: Expected float > 0"),
    ],
)  # fmt: skip
def test_a_mistake_in_a_recipe_names_its_file_and_key(tmp_path, old, new, said):
    path = toy_recipe(tmp_path, old, new)
    with pytest.raises(UsageError) as caught:
        find_server(path)
    assert str(caught.value).startswith(f"{path}: {said}")


def test_placeholders_are_filled_once_and_never_split_a_word(tmp_path):
    peers = '[lists.peers]\neach = "{name}:{port.other}"\nof = "others"\njoin = " "'
    server = find_server(toy_recipe(tmp_path, more=peers), ["$(id)", "{node}"])
    data = tmp_path / "a b;'{node}"
    filler = Filler(server, ClusterSpec("a", data).node_config(2, tmp_path), LAYOUT)
    words = filler.words(
        "{program}\xa0{dir} {lists.peers} {args} {first.client} {{node}} '{ a: {node}}'"
    )
    assert words == [sys.executable, f"{data}/n2/files", "n1:31 n3:33", "$(id)", "{node}", "11", "{node}", "{ a: 2}"]  # fmt: skip
    assert "{host}" not in filler.text(
        "".join(f"{{{x}}}" for x in node_placeholders(server.recipe))
    )


def test_a_missing_program_gets_one_line_on_how_to_install_it(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(MissingServerError, match=r"^etcd is not on PATH; to install it: .*$"):
        find_server("etcd")
    with pytest.raises(MissingServerError, match=r"needs the variable TOY_HOME.*ask a friend"):
        find_server(toy_recipe(tmp_path, "{args}", "{env.TOY_HOME}"))


def test_a_path_names_etcd_and_a_relative_program_is_beside_its_recipe(tmp_path):
    (program := tmp_path / "etcd").touch(0o700)
    for given in (program, tmp_path, toy_recipe(tmp_path, sys.executable, "./etcd")):
        of_actions = {} if str(given).endswith(".toml") else {"{python}": sys.executable}
        assert find_server(given).programs == {"{program}": str(program), **of_actions}


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--server ectd", "did you mean 'etcd'"),
        ("--server toy", "did you mean 'toy.toml'"),
        ("--server etcd --property a=b", "Error: etcd does not support --property"),
        ("--server none.toml", "none.toml: No such file"),
        ("--property a=b", "--property is for a real server"),
        ("--server toy.toml --property a", "write NAME=VALUE"),
        ("--server toy.toml --property a=b", "give flags after --"),
        ("--server toy.toml --bin x", "either --bin or --server"),
        ("--server toy.toml --etcd", "toy does not have that API"),
        ("--server toy.toml --wal low_latency", "wal: only for raftdeck's own nodes"),
        ("--server toy.toml --slow", "slow: only for raftdeck's own nodes"),
    ],
)
def test_up_refuses_what_does_not_fit_a_server_and_stores_nothing(home, monkeypatch, words, said):
    monkeypatch.chdir(toy_recipe(home).parent)
    done = call_raftdeck("up", "-d", "--data", home / "data", *words.split())
    assert (done.returncode, said in done.stderr) == (2, True), done.stderr
    assert not (home / "data").exists()


def test_ports_stay_the_same_and_belong_to_one_cluster_at_a_time(tmp_path):
    spec = ClusterSpec("a", tmp_path, server="toy")
    with reserved_layout(spec, ["a", "b"]) as first:
        assert len({x for ports in first.values() for pair in ports.values() for x in pair}) == 12
        with pytest.raises(UnfitEnvironmentError, match="for n1"), reserved_layout(spec, ["a"]):
            pass
    with reserved_layout(spec, ["a", "b"]) as second:
        assert second == first


def test_another_server_on_the_data_of_an_etcd_is_refused_by_both_names(tmp_path):
    spec = ClusterSpec("old", tmp_path, 3, server="etcd", etcd=True)
    with pytest.raises(UsageError, match="its nodes ran etcd, not toy"):
        spec_for(NodeProgram.of_server(toy_recipe(tmp_path)).server, spec)


@pytest.mark.parametrize("kind", [{"server": "toy"}, {"guests": True}], ids=["server", "bin"])
def test_no_hint_starts_a_stopped_cluster_without_its_program(home, kind):
    (place := default_data_dir("mine")).mkdir(parents=True)
    (place / SPEC_FILE).write_text(ClusterSpec("mine", place, **kind).to_json())
    assert how_to_begin() == "to start one: raftdeck up -n 3"


def test_flags_in_one_string_are_split_into_words(tmp_path):
    (recipe := tmp_path / "flags.toml").write_text(
        'ports = ["client"]\n[[run]]\ncommand = "sh {args}"'
    )
    assert NodeProgram.of_server(recipe, "--one 'a b'").server.args == ("--one", "a b")
