"""Scenarios and the pytest fixture with real servers."""

import json
import subprocess
import sys

import pytest
from msgspec.structs import replace

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.plan.planning import for_nodes
from cluster.testing.chaos.scenario.files import as_toml, load, names
from cluster.testing.chaos.scenario.script import Nemesis, Scenario, ScenarioCluster
from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.kinds.server.fitting import adapted, fitted, unsuited
from tests.support.servers import toy_recipe
from tests.support.steps import mix_of

ON_ETCD = [
    "bridge-and-ring", "cloudflare-link", "heal-leader-crash", "one-way-leader", "pause-leader-read", "random",
    "pause-storm-backlog", "rejoin-high-term", "restart-all-skewed",
]  # fmt: skip
OF_DISKS = [
    "crash-before-save", "disk-error-partition", "fsyncgate", "power-cut-all", "power-cut-partition", "region-loss",
    "torn-tail",
]  # fmt: skip
ONLY_BY_NAME = [
    "amnesia-rejoin",
    "broken-minority",
    "crash-mid-compaction",
    "disk-swap",
    "enospc-rolling",
    "wal-truncate-mid",
]


def fit(scenario, api="etcd"):
    return fitted(adapted(scenario, api), api, api)


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
def test_every_scenario_fits_or_is_refused_and_a_fitted_one_can_be_run_again(tmp_path):
    fitting = {*ON_ETCD, *OF_DISKS, *ONLY_BY_NAME}
    for name in set(names()) - fitting:
        with pytest.raises(UnsupportedFaultError):
            fit(load(name))
    assert {name for name in fitting if unsuited(load(name), "etcd")} == set(ONLY_BY_NAME)
    assert {name for name in fitting if not unsuited(load(name), "kafka")} == set(ON_ETCD)
    for name in fitting:
        (tmp_path / "again.toml").write_text(as_toml(first := fit(load(name))))
        assert fit(load(tmp_path / "again.toml")) == replace(first, is_built_in=False)


@pytest.mark.long(1, core=True)
@pytest.mark.tracing
def test_only_a_scenario_with_a_disk_fault_watches_the_server(tmp_path):
    watched = [
        x for x in (*ON_ETCD, *OF_DISKS) if Plan(scenario=fit(load(x))).spec(1, tmp_path).power_loss
    ]
    assert watched == ["random", *OF_DISKS]
    assert not fit(load("random"), "kafka").needs_power_loss
    assert fit(Scenario("mine", mix=mix_of({"disk slow n1": 1}))).needs_power_loss
    assert fit(Scenario("mine", nemesis=Nemesis(("powercut",)))).needs_power_loss
    assert not fit(Scenario("mine", mix=mix_of({"file flip n1 --files *.wal": 1}))).needs_power_loss


@pytest.mark.tracing
def test_a_running_cluster_without_power_loss_mode_gets_no_disk_fault():
    assert not fitted(load("random"), "etcd", "etcd", may_watch=False).needs_power_loss
    with pytest.raises(UnsupportedFaultError, match="disk powercut needs a cluster in power-loss"):
        fitted(load("power-cut-all"), "etcd", "etcd", may_watch=False)


def test_a_system_without_the_watcher_refuses_a_disk_fault_by_name(monkeypatch):
    monkeypatch.setattr("cluster.external.tracer.support.refusal", lambda: "it needs Linux")
    with pytest.raises(
        UnsupportedFaultError, match=r"disk powercut does not work .*: it needs Linux"
    ):
        fit(load("power-cut-all"))
    assert not fit(load("random")).needs_power_loss
    assert fit(load("wal-truncate-mid")).faults


def test_the_step_after_a_fault_of_clocks_selects_its_nodes():
    scenario = fit(load("pause-leader-read"), "kafka")
    assert (str(scenario.step[-1].do), scenario.seconds) == ("net isolate leader", 40)
    assert (str(scenario.step[1].do), scenario.step[1].expect) == ("net isolate old", None)
    assert (
        scenario.changes
        == "left out: clock drift leader --speed 0; the workload log replaces register"
    )
    with pytest.raises(UsageError, match="name it with --server"):
        for_nodes(scenario, None)


@pytest.mark.parametrize(
    ("scenario", "reason"),
    [
        (replace(load("pause-leader-read"), title="mine"), "clock drift does not work"),
        (Scenario("mine", nemesis=Nemesis(("kill", "loss"))), "net loss does not work"),
        (Scenario("mine", mix=mix_of({"file snapshot n1": 1})), "file snapshot does not work"),
        (Scenario("mine"), "register does not speak kafka's API; these do: log"),
    ],
)
def test_the_scenario_of_a_user_is_refused_rather_than_changed(scenario, reason):
    with pytest.raises(UnsupportedFaultError, match=reason):
        fit(scenario, "kafka")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"real": True, "server": None}, "needs an API"),
        ({"properties": {"a": 1}, "server": None}, "add real=True"),
        ({"real": True, "server": None, "etcd": True, "bin": "true"}, "leave out bin"),
        ({"real": False}, "leave out"),
        ({"workload": "set"}, "no workload speaks the protocol of toy"),
        ({"engine": "lmdb"}, "the setting engine is only for"),
    ],
)
def test_arguments_that_do_not_fit_are_refused_before_the_start(arguments, reason, tmp_path):
    starting = Deck(tmp_path / "runs").cluster(**{"server": toy_recipe(tmp_path)} | arguments)
    with pytest.raises(UsageError, match=reason), starting:
        pass
    assert not (tmp_path / "runs").exists()


@pytest.mark.process
@pytest.mark.long(10)
def test_a_recipe_of_a_user_gets_a_verdict(home):
    deck = Deck(home)
    with deck.cluster(2, server=toy_recipe(home)) as cluster:
        cluster.node.kill("leader")
    assert "toy, 1 of 1 faults took effect" in str(deck.results[0])
    silent = deck.cluster(2, server=toy_recipe(home))
    with pytest.raises(VerdictError, match="faults struck: unknown"), silent as cluster:
        cluster.net.isolate("n2")


SUITE = """
import pytest

@pytest.fixture
def skewed(raftdeck):
    with raftdeck.etcd(1, shared=True, failover_ms=500) as cluster:
        assert cluster.spec.server == "etcd"
        yield cluster.clock.jump("n1")

def test_in_a_fixture(skewed): ...

def test_in_the_test(raftdeck):
    with raftdeck.etcd(1) as cluster:
        cluster.client.fail("all", "Put")

def test_imitation(raftdeck):
    with raftdeck.etcd(1, real=False) as cluster:
        assert not cluster.spec.server

def test_typo(raftdeck):
    with raftdeck.etcd(1) as cluster:
        cluster.node.kill("n7")

@pytest.fixture
def slow(raftdeck):
    with raftdeck.etcd(1) as cluster:
        cluster.client.delay("all", seconds=0.1)
        yield cluster

def test_a_knob_after_a_fault_that_has_not_struck(slow):
    slow.tune(sync="naive")
"""


@pytest.mark.process
@pytest.mark.long(30)
def test_the_option_for_a_suite_skips_only_impossible_faults(pinned_etcd, home):
    (home / "test_suite.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "-rsf", "--raftdeck-real", "--basetemp=temp"]
    said = subprocess.run(command, cwd=home, capture_output=True, text=True, check=False).stdout
    assert "= 1 failed, 1 passed, 3 skipped in" in said, said
    assert "FAILED test_suite.py::test_typo" in said
    assert "test_suite.py:10: clock jump does not work with --server" in said
    assert "test_suite.py:12: client fail does not work with --server" in said


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("server", "name"),
    [
        ("etcd", "heal-leader-crash"),
        *(("etcd", name) for name in ON_ETCD if name != "heal-leader-crash"),
        *(
            ("kafka", name)
            for name in ("one-way-leader", "pause-leader-read", "restart-all-skewed")
        ),
    ],
)
def test_a_scenario_that_fits_passes(server, name, home, call, request):
    request.getfixturevalue(f"pinned_{server}")
    code, out, err = call("test", name, "--server", server, "--seed", 1, "--out", home, "--json")
    assert code == 0, err
    assert json.loads(out)["runs"][0]["system"].startswith(f"{server} ")
    (script,) = home.glob("*/repro.sh")
    assert script.read_text().endswith(f" --server {server}\n")
    assert call("check", script.parent)[0] == 0


@pytest.mark.parametrize("may_watch", [True, False])
def test_a_stored_scenario_of_a_server_keeps_its_power_loss_mode(may_watch):
    shape = ScenarioCluster(3, server="etcd", power_loss=True)
    found = fitted(Scenario("t", cluster=shape), "etcd", "etcd", may_watch=may_watch)
    assert found.cluster.power_loss is may_watch
    assert found.changes == ("" if may_watch else "left out: cluster.power_loss")
