"""The command line with a cluster of real nodes: the verbs, their answers, their refusals."""

import base64
import contextlib
import json
import os
import signal
import subprocess
import sys

import pytest

from cluster.client.types import Range
from cluster.common.exits import Exit
from cluster.common.files.paths import list_runs
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.environment import module_environment
from node.config import policy_from
from tests.support.children import child_process
from tests.support.commands import RAFTDECK
from tests.support.homes import processes_naming
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

END_S = 120
"""A program that has not ended by then hangs, on the slowest machine too."""
SMALL = policy_from({"segment_bytes": 1 << 20, "fill_step_bytes": 64 << 10})
SMALL_FLAGS = ("--segment-bytes", str(1 << 20), "--fill-step-bytes", str(64 << 10))


@pytest.fixture
def held(call):
    """As `call`, for what must hold: returns the JSON document."""

    def run(*arguments):
        code, out, err = call(*arguments, "--json")
        assert code == 0, err
        return json.loads(out)

    return run


@contextlib.contextmanager
def three_nodes(data_dir):
    """Three real nodes with small segments."""
    spec = ClusterSpec(name="deck", data_dir=data_dir, nodes=3, wal=SMALL)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        yield cluster


@pytest.fixture(scope="module")
def shared(module_home, tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("shared") / "data") as cluster:
        yield cluster


@pytest.fixture
def three(shared):
    """The cluster that many tests share: all nodes run, and no key is there, at their start."""
    states = {part.process.state for part in shared.frame().nodes}
    if ProcessState.FROZEN in states:
        shared.act("resume", "frozen")
    if states - {ProcessState.RUNNING, ProcessState.FROZEN}:
        shared.act("start", "down")
    shared.wait_ready()
    with shared.client() as client:
        for item in list(client.scan(Range())):
            client.delete(item.key)
    return shared


@pytest.fixture
def own_three(home, tmp_path):
    """A cluster that a test may ruin."""
    with three_nodes(tmp_path / "data") as cluster:
        yield cluster


def start_cli(*arguments):
    return child_process(
        [*RAFTDECK, *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=module_environment(),
    )


# --- the whole story ------------------------------------------------------------------


@pytest.mark.long(10)
def test_a_cluster_survives_the_loss_of_its_leader(call, held, home, tmp_path):
    up = held("up", "-n", "5", "--detach", "--data", tmp_path / "data", *SMALL_FLAGS)
    assert (up["name"], up["nodes"], up["schema"]) == ("deck", 5, "raftdeck.up/1")
    frame = held("status")
    assert frame["schema"] == "raftdeck.frame/1"
    assert [part["process"]["state"] for part in frame["nodes"]] == ["running"] * 5
    assert [part["snapshot"]["groups"][0]["term"] for part in frame["nodes"]] == [
        frame["nodes"][0]["snapshot"]["groups"][0]["term"]
    ] * 5
    assert held("kv", "put", "colour", "blue")["code"] == "OK"

    killed = held("node", "kill", "leader")
    assert killed["nodes"] == [frame["leader"]]
    assert held("kv", "put", "colour", "green")["code"] == "OK"
    [dead] = killed["nodes"]
    after = held("status", "--wait", "leader=1,healthy=4,down=1")
    assert after["leader"] != dead
    assert after["nodes"][dead - 1]["process"]["state"] == "killed"
    assert after["nodes"][dead - 1]["snapshot"] is None

    assert held("node", "start", f"n{dead}")["states"] == {f"n{dead}": "running"}
    held("status", "--wait", "leader=1,caughtup=5")
    assert call("kv", "get", "colour", "--node", f"n{dead}")[1] == b"green"
    assert held("ls")["clusters"][0]["name"] == "deck"
    assert held("down")["data_dir"] == str(tmp_path / "data")
    assert processes_naming(str(home)) == []
    assert list_runs() == []
    assert not list((tmp_path / "data").rglob("*LOCK*")) or all(
        path.parent.name == "wal" for path in (tmp_path / "data").rglob("*LOCK*")
    )

    again = held("up", "-n", "5", "--detach", "--data", tmp_path / "data")
    assert again["cluster_id"] == up["cluster_id"]
    assert call("kv", "get", "colour")[1] == b"green"
    held("down")


@pytest.mark.long(3)
def test_a_reader_that_leaves_early_does_not_end_a_detached_cluster(call, home, tmp_path):
    with start_cli("up", "-n", "1", "--detach", "--data", tmp_path / "data") as up:
        up.stdout.close()
        up.wait(timeout=END_S)
    assert call("status", "--wait", "leader=1")[0] == 0
    assert call("down")[0] == 0


@pytest.mark.long(3)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_up_that_ends_before_it_announces_a_detached_cluster_stops_it(home, tmp_path, number):
    """The signal comes while the command connects to its new supervisor."""
    program = f"""
import os, sys
from cluster.emulator.supervisor.control import Control
from dashboard.cli.main import main
Control.greet = lambda _: os.kill(os.getpid(), {int(number)}) or __import__("time").sleep(60)
sys.exit(main())
"""
    command = [sys.executable, "-c", program, "up", "-n", "1", "-d", "--data", tmp_path / "data"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert wait_until(lambda: not processes_naming(str(home)))
    assert list_runs() == []
    if number == signal.SIGINT:
        assert (done.returncode, "the cluster stops" in done.stderr) == (130, True)


# --- foreground -----------------------------------------------------------------------


@pytest.mark.long(3)
def test_an_up_that_is_interrupted_early_leaves_nothing_behind(home, tmp_path):
    """Interrupt it at moments spread over its start, the first of them before Python is ready."""
    for number in range(6):
        with start_cli("up", "-n", "3", "--data", tmp_path / "data") as up:
            with pytest.raises(subprocess.TimeoutExpired):
                up.wait(timeout=0.15 * number + 0.02)
            up.send_signal(signal.SIGINT)
            up.communicate(timeout=END_S)
            assert up.returncode != 0
        assert wait_until(lambda: not processes_naming(str(home)))
    assert list_runs() == []


@pytest.mark.long(3)
def test_a_foreground_up_notices_that_its_supervisor_was_killed(call, home, tmp_path):
    with start_cli("up", "-n", "3", "--data", tmp_path / "data", "--json") as up:
        supervisor = json.loads(up.stdout.readline())["supervisor_pid"]
        assert call("node", "pause", "n2")[0] == 0
        os.kill(supervisor, signal.SIGKILL)
        _, errors = up.communicate(timeout=END_S)
        assert up.returncode == 4
    assert f"the supervisor (pid {supervisor}) was killed" in errors
    assert "Traceback" not in errors
    assert wait_until(lambda: not processes_naming(str(home)))
    assert list_runs() == []


@pytest.mark.long(3)
def test_a_failed_assertion_ends_a_foreground_up_and_its_cluster(home, tmp_path):
    with (
        contextlib.suppress(AssertionError),
        start_cli("up", "-n", 1, "--data", tmp_path / "d") as up,
    ):
        raise AssertionError(up.stdout.readline())
    assert up.returncode == Exit.INTERRUPTED
    assert processes_naming(str(home)) == []


@pytest.mark.long(3)
def test_a_foreground_up_ends_after_down(call, home, tmp_path):
    with start_cli("up", "-n", "1", "--data", tmp_path / "data") as up:
        assert up.stdout.readline().startswith("cluster deck: 1 node up")
        assert call("down")[0] == 0
        _, errors = up.communicate(timeout=END_S)
        assert up.returncode == 0, errors
    assert errors.splitlines()[-1] == f"data: {tmp_path / 'data'}"


@pytest.mark.long(1)
def test_down_says_why_it_waits(call, own_three, monkeypatch):
    monkeypatch.setattr("dashboard.cli.everyday.up.SILENT_S", 0)
    code, _, errors = call("down")
    assert (code, "waiting for the nodes to stop" in str(errors)) == (0, True)


@pytest.mark.long(1)
def test_down_cleans_up_after_a_dead_supervisor(call, own_three, home):
    os.kill(own_three.supervisor_pid, signal.SIGKILL)
    os.waitpid(own_three.supervisor_pid, 0)
    code, out, _ = call("down")
    assert code == 0
    assert b"its supervisor had died; removed its run directory" in out
    assert list_runs() == []
    assert call("down")[0] == Exit.NO_CLUSTER
    assert wait_until(lambda: not processes_naming(str(home))), "the kernel ends the nodes"


# --- looking --------------------------------------------------------------------------


@pytest.mark.long(3)
def test_status_works_without_a_leader_and_waiting_in_vain_exits_with_6(call, three):
    three.act("pause", "majority")
    code, out, _ = call("status")
    assert code == 0
    lines = out.decode().splitlines()
    assert len(lines) == 4
    assert "‖ FROZEN" in lines[1]
    code, out, err = call("status", "--wait", "leader=1,up=3", "--timeout", "0.3", "--json")
    assert code == 6
    assert json.loads(out)["schema"] == "raftdeck.frame/1"
    assert "up is 1, wanted =3" in err
    code, _, err = call("kv", "put", "k", "v", "--timeout", "0.5")
    assert code == 6
    assert "applied" in err
    three.act("resume", "frozen")
    assert call("status", "--wait", "leader=1,healthy=all", "--timeout", "20")[0] == 0


@pytest.mark.long(1)
def test_leader_show_prints_the_leader(call, held, three):
    leader = three.wait_ready().leader()
    assert call("leader", "show")[1] == f"n{leader}\n".encode()
    shown = held("leader", "show")
    assert (shown["leader"], shown["group"]) == (leader, 0)
    assert call("leader", "show", "--group", "1")[0] == 2
    three.act("kill", "all")
    code, _, err = call("leader", "show")
    assert code == 6
    assert "no node leads group 0" in err


@pytest.mark.long(1)
def test_logs_of_a_running_and_of_a_stopped_cluster(call, own_three):
    code, out, _ = call("logs", "n2")
    assert code == 0
    assert b"first start: began a new, empty log" in out
    lines = call("logs")[1].splitlines()
    assert {line[:5] for line in lines} == {b"n1 | ", b"n2 | ", b"n3 | "}
    assert call("logs", "n9")[0] == 2
    own_three.down()
    code, out, _ = call("logs", "n2", "-n", "1", "--cluster", own_three.spec.data_dir)
    assert code == 0
    [last] = out.splitlines()
    assert b"n2 stopped (exit 0 (clean))" in last


@pytest.mark.long(3)
def test_several_running_clusters_must_be_told_apart(call, held, three, tmp_path):
    other = ClusterSpec(name="other", data_dir=tmp_path / "other", nodes=1)
    with LocalCluster.launch(other):
        code, _, err = call("status")
        assert code == 5
        assert "choose one of deck, other with --cluster" in err
        assert held("status", "--cluster", "other")["name"] == "other"
        assert held("status", "-c", three.spec.data_dir)["name"] == "deck"
        assert [run["name"] for run in held("ls")["clusters"]] == ["deck", "other"]


# --- nodes ----------------------------------------------------------------------------


@pytest.mark.long(1)
def test_random_says_what_it_picked(call, held, three):
    result = held("node", "pause", "random", "--seed", "5")
    [node] = result["nodes"]
    assert result["notes"] == [f"random picked n{node} (--seed 5)"]
    code, out, err = call("node", "resume", "random", "--seed", "5")
    assert (code, out) == (0, f"resume: n{node} running\n".encode())
    assert err == f"random picked n{node} (--seed 5)\n"


# --- keys -----------------------------------------------------------------------------


@pytest.mark.long(1)
def test_keys_and_values_are_bytes_in_and_bytes_out(call, held, three, tmp_path, monkeypatch):
    raw = bytes(range(256)) * 100
    path = tmp_path / "raw"
    path.write_bytes(raw)
    revision = held("kv", "put", "raw", "--file", path)["revision"]
    assert call("kv", "get", "raw") == (0, raw, "")
    item = held("kv", "get", "raw")["item"]
    assert base64.b64decode(item["value_base64"]) == raw
    assert (item["key"], item["version"], item["mod_revision"]) == ("raw", 1, revision)

    with path.open("rb") as stdin:
        monkeypatch.setattr(sys, "stdin", os.fdopen(os.dup(stdin.fileno())))
        assert call("kv", "put", "piped")[0] == 0
        sys.stdin.close()
    assert call("kv", "get", "piped")[1] == raw
    odd = os.fsdecode(b"\xff\x00"[:1]) + "/ü"
    assert call("kv", "put", odd, "")[0] == 0
    assert call("kv", "get", odd)[1] == b""


@pytest.mark.long(1)
def test_a_terminal_gets_a_newline_behind_a_value_and_a_pipe_does_not(call, three, monkeypatch):
    assert call("kv", "put", "k", "v")[0] == 0
    assert call("kv", "get", "k")[1] == b"v"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert call("kv", "get", "k")[1] == b"v\n"


@pytest.mark.long(1)
def test_a_range_of_many_pages_is_printed_whole(call, held, three):
    """A page ends at 1 MiB. The limit of the second one was negative."""
    with three.client() as client:
        client.put_many([(b"%d" % number, bytes(300 << 10)) for number in range(9)])
    assert held("kv", "range")["count"] == 9
    assert held("kv", "range", "--limit", "7")["count"] == 7


@pytest.mark.long(1)
def test_cas_changes_only_what_it_expects(call, held, three):
    assert held("kv", "cas", "--absent", "lock", "me")["code"] == "OK"
    code, out, err = call("kv", "cas", "--absent", "lock", "you", "--json")
    assert code == 1
    assert json.loads(out)["code"] == "CONFLICT"
    assert "was not changed: its value is me" in err
    assert held("kv", "cas", "lock", "me", "you")["code"] == "OK"
    assert call("kv", "cas", "lock", "me", "them")[0] == 1
    assert call("kv", "cas", "nothing", "a", "b")[0] == 1
    assert call("kv", "get", "lock")[1] == b"you"


@pytest.mark.long(1)
def test_a_deleted_key_is_absent(call, held, three):
    held("kv", "put", "k", "v")
    assert held("kv", "del", "k")["code"] == "OK"
    assert held("kv", "del", "k")["code"] == "ABSENT"
    code, out, err = call("kv", "get", "k")
    assert (code, out) == (1, b"")
    assert err == "Error: key 'k' is absent\n"
    assert json.loads(call("kv", "get", "k", "--json")[1])["found"] is False


@pytest.mark.long(1)
def test_ranges_are_ordered_and_bounded(call, held, three):
    with three.client() as client:
        client.put_many([(b"a%02d" % number, b"v%d" % number) for number in range(12)])
    held("kv", "put", "b", "last")
    assert call("kv", "range", "a03", "a05")[1] == b"a03\tv3\na04\tv4\n"
    assert len(call("kv", "range", "--prefix", "a")[1].splitlines()) == 12
    assert call("kv", "get", "--prefix", "a")[:2] == call("kv", "range", "--prefix", "a")[:2]
    assert call("kv", "range", "--limit", "2")[1] == b"a00\tv0\na01\tv1\n"
    found = held("kv", "range")
    assert found["count"] == 13
    assert found["items"][-1]["value"] == "last"


@pytest.mark.long(1)
def test_every_mode_of_reads_returns_the_value(call, three):
    assert call("kv", "put", "k", "v")[0] == 0
    for mode in ("linearizable", "lease", "follower", "stale:0.5"):
        assert call("kv", "get", "k", "--mode", mode)[1] == b"v"
    assert call("kv", "get", "k", "--mode", "fresh")[0] == 2


@pytest.mark.long(1)
def test_a_local_read_needs_no_leader(call, three):
    assert call("kv", "put", "k", "v")[0] == 0
    three.wait_for(lambda frame: len(frame.caught_up()) == 3, 60)
    three.act("pause", "n1,n2")
    assert call("kv", "get", "k", "--local", "--node", "n3")[1] == b"v"
    assert call("kv", "get", "k", "--timeout", "0.5")[0] == 6
    assert call("kv", "get", "k", "--node", "all")[0] == 2
    assert "n1 does not lead" in call("kv", "get", "k", "--node", "n1", "--mode", "lease")[2]


@pytest.mark.long(1, core=True)
def test_load_leaves_the_keys_of_users_alone(call, held, three, tmp_path):
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "one.txt").write_text("1")
    (tmp_path / "lines").write_text("1")
    keys = "key-00000000", "one.txt", "lines:000000001"
    for key in keys:
        held("kv", "put", key, "mine")
    for source in ((), ("--input", tmp_path / "in"), ("--input", tmp_path / "lines")):
        assert held("load", "--ops", "1", *source)["acked"] == 1
    assert [call("kv", "get", key)[1] for key in keys] == [b"mine"] * 3
    assert [call("kv", "get", f"/raftdeck/bench/{key}")[0] for key in keys] == [0] * 3


@pytest.mark.long(1)
def test_load_measures_what_was_acknowledged(call, held, three, tmp_path):
    report = held("load", "--ops", "500", "--value-bytes", "100", "--keys", "10", "--reads", "20")
    assert report["schema"] == "raftdeck.load/1"
    assert report["operations"] == report["acked"] == 500
    assert 0 < report["reads"] < 500
    assert (report["definite"], report["indefinite"]) == (0, 0)
    assert 0 < report["p50_ms"] <= report["p99_ms"] <= report["max_ms"]
    assert held("kv", "range")["count"] == 10
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "one.txt").write_text("1")
    assert held("load", "--ops", "1", "--input", tmp_path / "in")["acked"] == 1
    assert call("kv", "get", "/raftdeck/bench/one.txt")[1] == b"1"
    assert call("load", "--input", tmp_path / "none", "--ops", "1")[0] == 2
    three.act("kill", "all")
    code, _, err = call("load", "--ops", "3", "--timeout", "0.3")
    assert code == 6
    assert "nothing was acknowledged" in err


# --- marks and imports ----------------------------------------------------------------


@pytest.mark.long(1)
def test_a_mark_is_among_the_events_afterwards(call, held, three):
    document = held("mark", "load", "doubled")
    assert (document["schema"], document["kind"]) == ("raftdeck.mark/1", "mark")
    assert three.events(since=document["sequence"] - 1)[0].text == "load doubled"
    code, out, _ = call("mark", "and halved")
    assert (code, out.decode().split(": ")[1]) == (0, "and halved\n")
    code, _, err = call("mark")
    assert code == 2
    assert "WORDS" in err


NO_EVERYDAY_VERB_NEEDS = {
    "asyncio", "cluster.emulator.supervisor.children.processes", "difflib", "hashlib", "importlib.metadata", "logging",
    "node.faults.disk", "psutil", "shutil", "wal.log", "wal.recovery",
}  # fmt: skip
FRAMES, FAULTS, CLIENT = (
    "node.status.metrics",
    "cluster.emulator.faults.table",
    "cluster.client.api",
)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("line", "needed"),
    [("kv put imports few", CLIENT), ("status", FRAMES), ("net heal", FAULTS)],
)
def test_an_everyday_verb_imports_only_what_it_needs(three, line, needed):
    program = (
        "import sys; before = set(sys.modules); from dashboard.cli.main import main;"
        " print(main(sys.argv[1:]), *sys.modules.keys() - before)"
    )
    answer = subprocess.run(
        [sys.executable, "-P", "-c", program, *line.split(), f"--cluster={three.spec.data_dir}"],
        env=module_environment(), capture_output=True, text=True, check=True,
    )  # fmt: skip
    code, *loaded = answer.stdout.splitlines()[-1].split()
    assert code == "0", answer.stderr
    assert {*NO_EVERYDAY_VERB_NEEDS, FRAMES, FAULTS, CLIENT} & set(loaded) == {needed}
    assert "dashboard.cli.common.settings" not in loaded
    assert "cluster.emulator.spec" not in loaded or needed == FAULTS


@pytest.mark.long(3)
def test_a_leftover_does_not_hide_that_down_has_several_clusters_to_choose_from(
    call, own_three, tmp_path, monkeypatch
):
    monkeypatch.setattr("cluster.emulator.local.remove_leftovers", lambda: ["first", "second"])
    assert b"cluster second: its supervisor had died" in call("down", "-c", "second")[1]
    with LocalCluster.launch(ClusterSpec(name="other", nodes=1, data_dir=tmp_path / "other")):
        code, _, errors = call("down")
    assert (code, "several clusters are running" in str(errors)) == (Exit.NO_CLUSTER, True)


@pytest.mark.long(1)
@pytest.mark.parametrize("option", [("--wait", "leader=1"), ("-g", "99")])
def test_a_watch_refuses_what_it_would_ignore(call, own_three, option):
    assert call("status", "--watch", *option)[0] == Exit.USAGE
