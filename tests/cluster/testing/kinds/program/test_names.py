"""People read a program's own names: of three nodes, none is called n3. Files and JSON keep that name."""

import json
import os
import re
import sys

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from dashboard.cli.main import main

pytestmark = pytest.mark.process

OWN_TEXT = "my n3 stays"
NODE = f"""
import json, sys

def send(dest, **body):
    print(json.dumps(dict(src=me, dest=dest, body=body)), flush=True)

for line in sys.stdin:
    message = json.loads(line)
    me, body = message["dest"], message["body"]
    if body["type"] == "init":
        print("{OWN_TEXT}", file=sys.stderr, flush=True)
        send(message["src"], type="init_ok", in_reply_to=body["msg_id"])
        send("raftdeck", type="status", role="leader", term=1, vote="n0")
    elif body["type"] == "echo":
        for peer in sorted({{"n0", "n1", "n2"}} - {{me}}):
            send(peer, type="gossip", text="{OWN_TEXT}")
        send(message["src"], type="echo_ok", in_reply_to=body["msg_id"], echo="wrong")
"""


@pytest.fixture
def node(tmp_path):
    path = tmp_path / "node.py"
    path.write_text(f"#!{sys.executable}{NODE}")
    path.chmod(0o755)
    return str(path)


def assert_own_names(text):
    assert "n0" in text
    lines = text.splitlines()
    assert [line for line in lines if re.search(r"(?<!/)(?<!my )\bn3\b", line)] == []


@pytest.mark.long(3, core=True)
def test_a_failing_run_under_faults_shows_only_the_names_of_the_program(node, tmp_path, capsys):
    flags = "-w echo --node-count 3 --time-limit 2 --rate 20 --seed 33 --log-stderr --log-net-send"
    flags += " --nemesis partition,kill --nemesis-interval 0.4"  # the seed cuts off and kills n0
    assert main(["test", "--out", str(tmp_path / "runs"), "--bin", node, *flags.split()]) == 1
    output = "".join(capsys.readouterr())
    assert f"n0: {OWN_TEXT}" in output
    assert_own_names(output)
    (run,) = (tmp_path / "runs").glob("*-echo-33")
    for name in ("report.html", "logs/n3.log"):
        assert_own_names((run / name).read_text())
    for verb in (["replay"], ["messages", "--replay"]):
        assert main([*verb, str(run / "data")]) == 0
        assert_own_names(capsys.readouterr().out)


@pytest.mark.long(3, core=True)
def test_verbs_take_both_names_and_show_that_of_the_program(node, tmp_path, capsys):
    def run(line, code=0):
        assert main([*line.split(), "--cluster", str(tmp_path / "data")]) == code
        return "".join(capsys.readouterr())

    spec = ClusterSpec(f"names-{os.getpid()}", tmp_path / "data", 3, guests=True)
    with LocalCluster.launch(spec, NodeProgram.of_guest([node], init_timeout_s=60)) as cluster:
        cluster.wait_for(lambda frame: frame.leader() == 3, 60)
        cluster.wait_ready(60)
        assert re.findall(r"^n\d", run("status"), re.MULTILINE) == ["n0", "n1", "n2"]
        leader = run("leader").split()[0]
        assert (spec.data_dir / leader / "node.log").samefile(spec.node_dir(3) / "node.log")
        leaders = json.loads(run("leader show --all --json"))
        assert leaders["counts"][leaders["names"][leader]] == sum(leaders["counts"].values()) == 1
        assert_own_names(run("net hold all"))
        with cluster.guest_client() as client:
            client.submit(3, {"type": "echo"}, timeout_s=60).result()
        for line in (
            "status", "leader", "leader show --all", "net deliver n0 --to n1", "messages --node n0",
            "messages --node n3", "net delay all --peer n3", "node pause n3", "node kill n0", "logs",
            "faults --all",
        ):  # fmt: skip
            assert_own_names(run(line))
        assert_own_names(run("node pause n3", code=1))
        assert_own_names(run("node kill n7", code=2))
        main(["wal", "verify", "n0", "--cluster", str(spec.data_dir)])
        assert f"n0: {spec.data_dir}/n3" in capsys.readouterr().err
        assert '"sender": "n3"' in run("messages --node n0 --json")
        assert json.loads(run("node start n0 --json"))["states"] == {"n3": "running"}
        assert_own_names(run("file wipe n0", code=1))  # it has stored nothing
        assert_own_names("\n".join(f"{one.text} {one.effect}" for one in cluster.frame().events))
    assert main(["rm", "--yes", str(spec.data_dir)]) == 0
    assert not spec.data_dir.exists()
