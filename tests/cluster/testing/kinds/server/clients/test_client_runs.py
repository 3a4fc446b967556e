"""Whole tests through a user's client, with right and wrong servers (store.py) and right and wrong clients."""

import json
import subprocess
from pathlib import Path

import pytest

from cluster.bench.client.run import ClientBench
from cluster.common.exits import UsageError
from cluster.emulator.status.figures import figures_of
from cluster.kinds.server.clients.program import ClientProgram
from cluster.testing.chaos.play import clients
from cluster.testing.check.finding import Verdict
from cluster.testing.fixture import Deck, VerdictError
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

HERE = Path(__file__).parent
STORE, CLIENT = HERE / "store.toml", HERE / "store_client.py"
RESTART = '[[step]]\ndo = "node kill n1"\n[[step]]\ndo = "node start n1"\nexpect = "writes"'


def scenario(directory, kind="g-set", steps="", nodes=2):
    (path := directory / "mine.toml").write_text(
        f'title = "t"\nseconds = 1\n[cluster]\nnodes = {nodes}\n[workload]\nkind = "{kind}"\n'
        f"rate = 100\nconcurrency = 2\ntimeout_s = 60\nsettle_s = 0\n{steps}"
    )
    return path


@pytest.fixture
def play(tmp_path):
    def run(*flaws, client=CLIENT, **settings):
        path = scenario(tmp_path, **settings)
        try:
            return Deck(tmp_path).play(path, server=[STORE, *flaws], client=client)
        except VerdictError as error:
            return error.result

    return run


def changed(directory, methods):
    """Return the right client with other methods."""
    (path := directory / "changed.py").write_text(CLIENT.read_text() + methods)
    return path


def test_the_command_passes_a_right_server_and_writes_what_repeats_it(tmp_path):
    client = changed(tmp_path, "\n    def setup(self): print('set up', self.ask('put', 0, 0))")
    path, junit = scenario(tmp_path, steps=RESTART, nodes=1), tmp_path / "junit.xml"
    words = ["--server", STORE, "--client", client, "--out", tmp_path, "--junit", junit, "--json"]
    done = call_raftdeck("test", *map(str, [path, *words]))
    assert done.returncode == 0, done
    directory = Path(json.loads(done.stdout)["runs"][0]["report"]).parent
    assert "<testcase" in junit.read_text()
    assert f"--client {client} --server {STORE}" in (directory / "repro.sh").read_text()
    assert "".join(x.read_text() for x in directory.glob("logs/c*.log")).count("set up") == 1


@pytest.mark.long(3, core=True)
def test_a_server_that_forgets_fails(play):
    result = play("forgetful", steps=RESTART, nodes=1)
    assert result.verdict is Verdict.FAIL, result
    assert "eventual-set: fail: lost: " in str(result)
    assert "with: -- forgetful" in str(result)
    assert "The time of the damage points to `node kill n1`" in str(result)


def test_a_refused_write_that_takes_effect_names_both_causes(play):
    result = play("refusing", nodes=1)
    assert result.verdict is Verdict.FAIL, result
    assert "or the client takes too many errors for definite" in str(result)


@pytest.mark.parametrize("kind", ["lin-kv", "kafka", "txn-list-append"])
def test_the_other_workloads_pass_a_right_server(play, kind):
    result = play(kind=kind, steps=RESTART, nodes=1)
    assert result.verdict is Verdict.PASS, result


@pytest.mark.long(3, core=True)
def test_stale_reads_fail(play):
    result = play("stale", "lag=3600", kind="lin-kv")
    assert result.verdict is Verdict.FAIL, result
    assert result.problems[0].judge == "linearizable"


@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("def read(self): return [str(x) for x in self.ask('members')]", "must return a list of integers"),
        ("own = []\n    def add(self, x): self.own.append(x)\n    def read(self): return self.own", "commits"),
        ("def add(self, element): return self.aks()", "times: `add`: AttributeError: "),
    ],
)  # fmt: skip
def test_a_mistake_of_the_client_is_not_held_against_the_server(
    play, tmp_path, monkeypatch, method, message
):
    if "aks" in method:
        monkeypatch.setattr(clients, "STEP_TIMEOUT_S", 0)
        until_ten = clients.Clients.await_writes
        monkeypatch.setattr(
            clients.Clients,
            "await_writes",
            lambda self: until(lambda: self._transport._errors) and until_ten(self),
        )
    result = play(
        client=changed(tmp_path, f"\n    {method}"), nodes=1, steps='[[step]]\nexpect = "writes"'
    )
    assert result.verdict is Verdict.UNKNOWN, result
    assert message in next(one.reason for one in result.problems if one.judge == "the client")


@pytest.mark.long(100)
@pytest.mark.needs("go")
def test_the_client_in_go_passes_a_right_server(play, tmp_path):
    source, client = ROOT / "docs/examples/valkey_client.go", tmp_path / "client"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", client, source], check=True)
    result = play(client=client, steps=RESTART, nodes=1)
    assert result.verdict is Verdict.PASS, result


@pytest.mark.long(10, core=True)
@pytest.mark.parametrize(("flaws", "loses"), [([], False), (["forgetful"], True)])
def test_the_load_goes_through_the_client_and_counts_lost_writes(tmp_path, flaws, loses):
    client = ClientProgram(CLIENT)
    with Deck(tmp_path).cluster(1, server=[STORE, *flaws], client=client) as cluster:
        cluster.tune(load=True, writers=2, rate=100)
        until(lambda: (load := cluster.frame().load) and load.acked > 20)
        frame = cluster.frame()  # only the client knows how many bytes it sends
        assert (frame.load.bytes_per_s, figures_of(frame).user_bytes_per_s) == (None, None)
        with pytest.raises(UsageError, match="value size: your client decides"):
            cluster.tune(value_bytes=16)
        cluster.tune(load=False)
        until(lambda: not cluster.frame().load.writers)
        acked = cluster.frame().load.acked
        cluster.node.kill("n1")
        cluster.node.start("n1")
        load = until(lambda: not (load := cluster.frame().load).is_auditing and load)
    assert load.lost >= acked if loses else load.lost == 0


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["one-way-leader"], "the recipe has no [role]"),
        (["-w", "g-set", "--consistency-models", "serializable"], "the flag applies to txn-"),
    ],
)
def test_a_test_that_cannot_work_is_refused_before_a_server_starts(tmp_path, words, message):
    given = ["--server", STORE, "--client", CLIENT, "--out", tmp_path / "runs"]
    done = call_raftdeck("test", *words, *map(str, given))
    assert (done.returncode, message in done.stderr) == (2, True), done
    assert not (tmp_path / "runs").exists()


def test_the_bench_counts_operations(tmp_path):
    results = ClientBench(tmp_path, clients=2, seconds=1, rounds=1).measure(print)
    assert results.rows[0]["operations_per_s"] > 0


@pytest.mark.long(3, core=True)
def test_a_cut_off_node_that_has_no_other_client_is_read_and_found_stale(play):
    cut = '[[step]]\ndo = "net isolate n3"\nexpect = "writes"\n[[step]]\nexpect = "writes"'
    result = play("stale", kind="lin-kv", steps=cut, nodes=3)
    assert result.verdict is Verdict.FAIL, result
    assert (result.coverage.splits_asked, result.coverage.splits) == (1, 1)
    assert any(op.process == "c1003@n3" for op in result.history.operations)


def test_the_frames_count_the_operations_of_the_history(tmp_path):
    with Deck(tmp_path).cluster(1, server=STORE, client=CLIENT, workload="g-set") as cluster:
        shown = until(lambda: (x := cluster.frame().clients) and x.answered > 20 and x)
        (history,) = tmp_path.rglob("history.jsonl")
        ends = [json.loads(line).get("type") for line in history.read_text().splitlines()[:-1]]
    assert shown.answered <= ends.count("ok") + 1
    assert (shown.workload, shown.failed, list(shown.by_node)) == ("g-set", 0, ["n1"])
