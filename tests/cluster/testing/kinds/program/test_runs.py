"""`raftdeck test --bin`, `up --bin` and the fixture, with real processes."""

import json
import os
import signal
import subprocess
import sys

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import GetFrame
from cluster.external.maelstrom.client import GuestClient
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.files import load
from cluster.testing.fixture import Deck, VerdictError
from dashboard.cli.main import main
from tests.support.commands import RAFTDECK
from tests.support.paths import GUEST_NODES

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

NODE = """
import json, sys
flaw, seen, peers = sys.argv[1:], set(), None

def send(dest, **body):
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)

for line in sys.stdin:
    message = json.loads(line)
    me, body, reply = message["dest"], message["body"], {}
    match body["type"]:
        case "init" if "leads" in flaw:
            send("raftdeck", type="status", role="leader", term=1)
        case "init" if "greets" in flaw:
            for peer in body["node_ids"]:
                send(peer, type="gossip", all=[])
        case "topology":
            peers = [peer for peer in body["topology"] if peer != me and "alone" not in flaw]
        case "echo":
            print("got an echo", file=sys.stderr, flush=True)
            assert "crashes" not in flaw, "planted crash"
            if "chatters" in flaw:
                print("debugging", flush=True)
            reply = {"echo": body["echo"]}
        case "gossip":
            seen.update(body["all"])
            continue
        case "broadcast":
            seen.add(body["message"])
            for peer in peers:  # crashes unless it has a topology
                send(peer, type="gossip", all=[body["message"]])
        case "read":
            reply = {"messages": sorted(seen)}
    send(message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **reply)
"""


@pytest.fixture
def node(tmp_path):
    path = tmp_path / "node.py"
    path.write_text(f"#!{sys.executable}{NODE}")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def run(node, tmp_path, capsys):
    """Run `test --bin`. Return the exit code, the checks by name, the document and stderr."""

    def call(line):
        common = f"--json --seed 1 --node-count 3 --time-limit 2 --rate 50 --settle 0.3 {line}"
        code = main(["test", "--out", str(tmp_path / "runs"), "--bin", node, *common.split()])
        out, err = capsys.readouterr()
        (document,) = json.loads(out)["runs"]
        return code, {check["name"]: check for check in document["checks"]}, document, err

    return call


def test_a_run_measures_messages_and_latencies(run):
    code, checks, document, _ = run("-w broadcast --latency 50")
    broadcasts = checks["availability"]["by_f"]["broadcast"]["ok"]
    assert (code, document["messages"]["servers"]) == (0, 2 * broadcasts)
    assert 0 < document["messages_per_operation"]["servers"] < 2
    assert document["stable_latencies_ms"]["1"] > 0


def test_a_failure_names_its_operations_and_draws_their_messages(run, tmp_path):
    code, checks, document, _ = run("-w broadcast --nemesis partition --nemesis-interval 1")
    assert (code, checks["faults struck"]["verdict"]) == (1, "pass")
    (failed,) = (check for check in checks.values() if check["verdict"] == "fail")
    assert "broadcast" in failed["culprits"][0]["text"]
    report = (tmp_path / document["report"]).read_text()
    drawn = report.partition("Messages around the failure")[2].partition("</details>")[0]
    assert "begins: broadcast" in drawn
    assert "gets from c" in drawn  # the request has a row of its own
    assert "dropped: net partition" in drawn


def test_nodes_that_never_talk_pass_a_partition(run):
    code, checks, _, err = run("-w echo --nemesis partition --log-stderr --log-net-send")
    assert code == 0
    assert "the partition had nothing to cut" in checks["faults struck"]["reason"]
    assert "got an echo" in err
    assert "\nsend n" in err


def test_the_log_lines_of_runs_at_once_name_their_run(node, tmp_path):
    """In a child: this process may have a fork server, whose workers print to an earlier test's stderr."""
    flags = "-w echo -n 1 --time-limit 1 --log-stderr --seed 1 --repeat 2 --jobs 2"
    command = [*RAFTDECK, "test", "--out", str(tmp_path / "runs"), "--bin", node, *flags.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    lines = [x for x in done.stderr.splitlines() if "got an echo" in x]
    assert {x.partition(":")[0] for x in lines} == {"echo, seed 1", "echo, seed 2"}


def test_a_partition_that_misses_the_messages_proves_nothing(run):
    code, checks, _, _ = run("-w echo --nemesis partition -- greets")
    assert (code, checks["faults struck"]["verdict"]) == (3, "unknown")


def test_a_node_without_a_client_is_read_at_the_end(run):
    code, checks, _, _ = run("-w broadcast --concurrency 1 --time-limit 1 -- alone")
    assert code == 1
    assert "2 of 3 final reads lack it" in checks["eventual-set"]["reason"]


def test_steps_send_their_own_writes_at_rate_0(tmp_path):
    (tmp_path / "idle.toml").write_text(
        'title = ""\nseconds = 1\ncluster = { nodes = 1 }\n'
        'workload = { kind = "lin-kv", rate = 0 }\nstep = [{ expect = "no writes" }]\n'
    )
    small = GUEST_NODES / "small.py"
    with pytest.raises(VerdictError, match="n0 acknowledged a write"):
        Deck(tmp_path).play(tmp_path / "idle.toml", bin=[sys.executable, small, "lin-kv"])


@pytest.mark.parametrize(
    ("flaw", "check", "words"),
    [
        ("leads", "one leader per term", "both led in term 1"),
        ("crashes", "no crash", "AssertionError: planted crash"),
        ("chatters", "protocol", "got an echo"),
    ],
)
def test_a_flaw_fails_its_check(run, flaw, check, words):
    code, checks, _, _ = run(f"-w echo --time-limit 1 -- {flaw}")
    assert (code, checks[check]["verdict"]) == (1, "fail")
    assert words in checks[check]["reason"]


def test_a_restarted_node_gets_its_topology_again(node, tmp_path):
    (tmp_path / "restart.toml").write_text(
        'title = ""\nhint = "Store the messages."\nseconds = 2\ncluster = { nodes = 1 }\n'
        'workload = { kind = "broadcast", rate = 50, settle_s = 0 }\n'
        '[[step]]\nexpect = "writes"\n[[step]]\ndo = "node kill n0 --for 300ms"\nexpect = "writes"\n'
    )
    with pytest.raises(VerdictError, match="hint: Store the messages") as caught:
        Deck(tmp_path).play(tmp_path / "restart.toml", bin=node)
    (lost,) = caught.value.result.problems
    assert lost.facts["culprits"]


def test_the_fixture_runs_a_program_beside_the_test(node, tmp_path):
    deck = Deck(tmp_path)
    with deck.cluster(2, bin=node, workload="echo") as cluster:
        cluster.node.kill("n1")
        with GuestClient(cluster.run_dir, 2) as client:
            assert client.call(2, {"type": "echo", "echo": 7})["echo"] == 7
    assert deck.results[0].history.operations


def test_up_runs_the_workload_and_other_verbs_explain_themselves(node, capsys):
    assert main(["up", "--bin", node, "--rate", "30"]) == 2
    assert main(["up", "--bin", node, "-w", "echo", "--rate=30", "--node-count=2", "--detach"]) == 0
    with LocalCluster.attach() as cluster:
        try:
            cluster.wait_for(lambda _: "echo_ok" in {m.kind for m in cluster.messages(watch_s=5)})
            cluster.wait_for(lambda frame: any("30 operations/s" in str(e) for e in frame.events))
            assert (main(["status"]), main(["messages", "--kind", "echo"])) == (0, 0)
            assert "2 of 2 nodes up, no status messages" in capsys.readouterr().err
            for line in ("kv get a", "load", "dlog ls", "node lead n1", "node add", "leader why"):
                assert main(line.split()) == 2, line
                assert "program" in capsys.readouterr().err, line
        finally:
            cluster.down()
    assert main(["rm", "deck", "--yes"]) == 0
    assert not cluster.spec.data_dir.exists()


def test_the_bench_counts_messages(capsys, tmp_path):
    line = f"bench guests --quick --nodes 3 --seconds 0.3 --json --data {tmp_path}"
    assert main(line.split()) in (0, 1)
    (row,) = json.loads(capsys.readouterr().out)["rows"]
    assert min(row["echo_per_s"], row["gossip_per_s"], row["first_answer_s"]) > 0
    assert min(row["simulated_per_s"], row["piped_per_s"]) > 0


STORE = """
import json, os, sys
path = os.environ["RAFTDECK_NODE_DIR"] + "/store"
is_restarted, refusals = os.path.exists(path), int(sys.argv[2])
state = dict(map(json.loads, open(path))) if is_restarted and sys.argv[1] == "disk" else {}
log = open(path, "a", 1)
for line in sys.stdin:
    message = json.loads(line)
    body, reply = message["body"], {}
    kind, key = body["type"], body.get("key")
    if kind == "init":
        pass
    elif is_restarted and (refusals := refusals - 1) >= 0:
        reply = {"type": "error", "code": 11}
    elif is_restarted and kind != "read" and "read-only" in sys.argv:
        reply = {"type": "error", "code": 11}
    elif kind == "write" or (kind == "cas" and state.get(key) == body["from"]):
        state[key] = body.get("to", body.get("value"))
        print(json.dumps([key, state[key]]), file=log)
    elif kind == "read" and key in state:
        reply = {"value": state[key]}
    else:
        reply = {"type": "error", "code": 22 if key in state else 20}
    reply = {"type": kind + "_ok", "in_reply_to": body["msg_id"], **reply}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""


def play_store(directory, rate, steps, arguments="disk 0"):
    (directory / "store.toml").write_text(
        f'title = ""\nseconds = 2\ncluster = {{ nodes = 1 }}\nstep = [{steps}]\n'
        f'workload = {{ kind = "lin-kv", rate = {rate}, settle_s = 0 }}\n'
    )
    program = [sys.executable, "-c", STORE, *arguments.split()]
    return run_scenario(load(directory / "store.toml"), 1, directory, bin=program)


@pytest.mark.parametrize(
    ("rate", "write"), [(50, 'expect = "writes"'), (0, 'send = "write to n0"')]
)
@pytest.mark.parametrize(
    ("store", "verdict"), [("disk 3", "pass"), ("memory 3", "fail"), ("disk 9999", "unknown")]
)
def test_a_store_is_read_after_a_kill_that_lasts_to_the_end(
    tmp_path, monkeypatch, *, rate, write, store, verdict
):
    if is_silent := verdict == "unknown":
        monkeypatch.setattr("cluster.testing.chaos.play.last_writes.RESUME_S", 2)
        monkeypatch.setattr("cluster.testing.kinds.program.directed.STEP_TIMEOUT_S", 2)
        monkeypatch.setattr("cluster.testing.chaos.play.scheduler.STEP_TIMEOUT_S", 1)
    steps = f'{{ {write} }}, {{ at = 2, do = "node kill n0 --for 60s" }}'
    result = play_store(tmp_path, rate, steps, store)
    assert result.verdict == ("fail" if is_silent and rate else verdict), str(result)
    assert ("with no fault left" in str(result)) == is_silent
    assert ("writes resume: fail" in str(result)) == bool(is_silent and rate)


def test_a_store_that_is_read_only_after_a_kill_fails_also_without_a_workload(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("cluster.testing.chaos.play.last_writes.RESUME_S", 1)
    monkeypatch.setattr("cluster.testing.kinds.program.directed.STEP_TIMEOUT_S", 5)
    steps = '{ send = "write to n0" }, { at = 2, do = "node kill n0" }'
    (problem,) = play_store(tmp_path, 0, steps, "disk 0 read-only").problems
    assert (problem.judge, problem.verdict) == ("writes resume", "fail")


def test_a_raft_without_a_status_is_told_so(tmp_path):
    (problem,) = play_store(tmp_path, 0, '{ expect = "no leader", hint = "Count." }').problems
    assert "no node has sent a status" in problem.reason
    assert problem.advice.startswith("At the start")


def test_a_late_supervisor_makes_the_verdict_unknown(tmp_path, monkeypatch):
    def heal_late(cluster):
        os.kill(pid := cluster.supervisor_pid, signal.SIGSTOP)
        try:
            with Control(cluster.run_dir) as control:
                control.request(GetFrame(), timeout_s=0.1)
        finally:
            os.kill(pid, signal.SIGCONT)

    monkeypatch.setattr("cluster.testing.chaos.play.inspector.heal_all", heal_late)
    result = play_store(tmp_path, 50, "")
    assert result.verdict == "unknown"
    assert "raftdeck could not keep up" in str(result)
