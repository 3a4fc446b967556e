"""What the kinds of node declare, and a kind that comes from one file."""

import runpy
import sys
from dataclasses import fields, replace
from importlib.util import find_spec
from typing import get_args

import pytest
from msgspec.structs import replace as changed

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.emulator.faults.guests import check_fits
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_NAME
from cluster.emulator.hooks import Hooks
from cluster.emulator.kind.names import load_kind, shipped_kinds
from cluster.emulator.kind.protocol import Feature
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.supervisor.inject.faults import Injector
from cluster.emulator.supervisor.supervision import Supervision
from cluster.testing.chaos.plan.by_kind import Planner
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.check.finding import Verdict
from cluster.testing.profile_lookup import load_profile
from node.config import NodeSettings
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT

every_kind = pytest.mark.parametrize("kind", shipped_kinds(), ids=lambda kind: kind.name)


@pytest.fixture
def toy(monkeypatch):
    folder = str(ROOT / "tests/cluster/kinds/toy")
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setenv("PYTHONPATH", folder)
    yield load_kind("toy")
    load_kind.cache_clear()
    del sys.modules["raftdeck_kind_toy"]


def toy_scenario(do):
    cluster = ScenarioCluster(nodes=2, kind="toy")
    many_keys = Traffic(keys=200)  # so that new writes cannot hide every loss
    return Scenario(
        "toy",
        name="toy",
        seconds=3,
        cluster=cluster,
        workload=many_keys,
        step=(Step(at=2, do=parse_command(do)),),
    )


@every_kind
def test_a_kind_declares_only_things_that_exist(kind):
    assert kind.verbs <= {*ACTIONS_BY_NAME, "add"}
    assert kind.knobs <= KNOBS.keys()
    assert kind.settings <= {one.name for one in fields(NodeSettings)}
    assert kind.features <= set(get_args(Feature))
    assert issubclass(kind.hooks.supervision_class(), Supervision)
    assert issubclass(kind.hooks.injector_class(), Injector)
    assert find_spec(kind.module)
    assert find_spec(kind.preload)
    assert load_profile(kind)


@every_kind
def test_a_kind_has_a_load_target_exactly_if_it_has_the_knob_load(kind):
    assert (type(kind.hooks).load_target is not Hooks.load_target) == ("load" in kind.knobs)


def test_a_verb_without_a_group_gets_the_reason_of_the_group_node(monkeypatch):
    monkeypatch.setattr("wal.common.installation.PREFIX", "raftdeck.")  # as in an installed wheel
    installed = runpy.run_path(ROOT / "cluster/emulator/kind/protocol.py")
    kind = installed["NodeKind"](
        title="a toy", module="toy", load_hooks=None, refused_verbs={"node": "toys never change"}
    )
    assert kind.lacks_verb("add") == "toys never change"


@every_kind
def test_a_shipped_kind_gives_its_own_reason_for_every_refusal(kind):
    reasons = [kind.lacks_verb(x.name, x.group) for x in ACTIONS if x.word != "heal"]
    reasons += [knob.refusal(kind) for knob in KNOBS.values()]
    reasons += [kind.lacks(feature) for feature in get_args(Feature)]
    assert kind.not_offered not in reasons


def test_some_kind_declares_each_verb_and_knob():
    kinds = shipped_kinds()
    assert {x.name for x in ACTIONS if x.word != "heal"} <= {x for one in kinds for x in one.verbs}
    assert KNOBS.keys() <= {x for one in kinds for x in one.knobs}


@every_kind
def test_a_new_fault_of_links_is_refused_until_a_kind_declares_it(kind):
    new = replace(ACTIONS_BY_NAME["net-delay"], name="net-shuffle")
    with pytest.raises(UnsupportedFaultError, match="net shuffle does not work"):
        check_fits(new, {}, kind)
    check_fits(new, {}, replace(kind, verbs=kind.verbs | {new.name}))


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("absent", "install the module raftdeck_kind_absent"),
        ("os.path", "is not the name of a kind"),
    ],
)
def test_a_data_directory_cannot_name_any_module_as_its_kind(tmp_path, name, message):
    with pytest.raises(UsageError, match=message):
        ClusterSpec("deck", tmp_path, kind_name=name)


def test_a_toy_kind_is_refused_what_it_does_not_declare(toy, tmp_path):
    with pytest.raises(UsageError, match="engine: it is not available when the nodes run a toy"):
        ClusterSpec("toy", tmp_path, kind_name="toy", engine="ledger")
    with pytest.raises(UsageError, match="toy nodes never talk to each other"):
        check(toy_scenario("net delay all"))
    with pytest.raises(UsageError, match="writers: it is not available"):
        check(toy_scenario("tune --writers 3"))
    scenario = toy_scenario("node kill all")
    with pytest.raises(UsageError, match="groups is for raftdeck's own nodes"):
        check(changed(scenario, cluster=changed(scenario.cluster, groups=2)))


@pytest.mark.long(10, core=True)
@pytest.mark.process
def test_a_toy_kind_from_one_file_runs_under_the_supervisor(toy, home):
    with LocalCluster.launch(ClusterSpec("toy", home / "data", 2, kind_name="toy")) as cluster:
        assert cluster.wait_ready().kind is toy
        cluster.node.restart("n2")
        assert [part.process.starts for part in cluster.wait_ready().nodes] == [1, 2]
        with pytest.raises(UnsupportedFaultError, match="disk slow does not work with toy nodes"):
            cluster.disk.slow("n1")
        with pytest.raises(UnsupportedFaultError, match="node add: it is not available"):
            cluster.add_nodes(1)
        assert call_raftdeck("status").returncode == 0
    assert load_spec(home / "data").kind is toy
    with pytest.raises(UsageError, match="its nodes ran a toy"):
        LocalCluster.launch(ClusterSpec("toy", home / "data", 2))


@pytest.mark.process
@pytest.mark.long(10, core=True)
@pytest.mark.parametrize(("verb", "verdict"), [("pause", Verdict.PASS), ("kill", Verdict.FAIL)])
def test_a_toy_kind_is_judged_through_its_own_transport(toy, home, verb, verdict):
    (home / "result").mkdir(exist_ok=True)
    result = run_scenario(toy_scenario(f"node {verb} all --for 300ms"), 1, home / "result")
    assert result.verdict is verdict, result


def test_the_kind_that_a_scenario_names_adapts_it_with_its_own_planner(toy, tmp_path, monkeypatch):
    class Slower(Planner):
        def adapt(self, scenario, _request):
            return scenario.lasting(2 * scenario.seconds)

    profile = replace(load_profile(toy), planner=Slower())
    monkeypatch.setattr("raftdeck_kind_toy.load_profile", lambda _kind: profile)
    (file := tmp_path / "toy.toml").write_text('title = "t"\nseconds = 3\n[cluster]\nkind = "toy"')
    assert plan_test(TestRequest(scenario=file)).scenario.seconds == 6


def test_a_kind_without_a_profile_is_refused_for_tests(toy, monkeypatch):
    monkeypatch.delattr("raftdeck_kind_toy.load_profile")
    with pytest.raises(UnsupportedFaultError, match="tests: it is not available"):
        load_profile(toy)
    monkeypatch.setattr("raftdeck_kind_toy.load_profile", lambda _kind: None, raising=False)
    with pytest.raises(UsageError, match="must return a Profile"):
        load_profile(toy)


def test_a_kind_whose_verbs_need_power_loss_mode_must_have_that_setting(tmp_path, monkeypatch):
    (tmp_path / "raftdeck_kind_cut.py").write_text(
        "from cluster.emulator.kind.protocol import NodeKind\n"
        "KIND = NodeKind(name='cut', title='a cut', module='cut', load_hooks=None,"
        " verbs=frozenset({'disk-powercut'}))\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(UsageError, match='disk-powercut; add "power_loss" to the settings'):
        load_kind("cut")
    del sys.modules["raftdeck_kind_cut"]
