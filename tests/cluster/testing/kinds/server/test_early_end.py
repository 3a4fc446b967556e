"""A run ends when its failure is certain, and not before."""

import io
from pathlib import Path
from random import Random

import pytest

from cluster.client.types import GetResult, RangeResult
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.judges import certain_failure
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.fixture import Deck, VerdictError
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome

CLIENTS = Path(__file__).with_name("clients")


@pytest.mark.parametrize(("action", "is_certain"), [("pause", True), ("memory", False)])
def test_a_crash_is_not_certain_under_a_fault_that_may_yet_report_its_strike(action, is_certain):
    fault = FaultTruth(1, action, (1,), "", 0, None, None, 0, "")
    crash = Event(1, 5, "system", "crashed", 1, "n1 crashed", "exit 1")
    evidence = Evidence(Scenario("t"), 1, events=[crash], faults={1: fault})
    assert (certain_failure(evidence) is not None) is is_certain


@pytest.mark.parametrize(
    ("kind", "empty"), [("set", RangeResult((1,), (), more=False)), ("counter", GetResult(1, None))]
)
def test_only_a_read_that_began_after_the_acknowledgement_has_missed_a_write(kind, empty):
    def answer_after_a_write(_):
        drive(workload.change(Random(1)), lambda _: Outcome(OutcomeCode.OK, 1))
        return empty

    options = Options(workload=kind, nodes=("n1",), keys=1)
    workload = WORKLOADS[kind](options, recorder_for(options, io.StringIO(), lambda: 0))
    for has_missed in (False, True):
        drive(workload.read(0), answer_after_a_write)
        assert workload.has_missed_write is has_missed


@pytest.mark.long(10)
@pytest.mark.process
def test_a_node_that_cannot_start_ends_the_steps_and_the_final_reads(tmp_path):
    recipe = (CLIENTS / "store.toml").read_text().replace("{recipe_dir}", str(CLIENTS))
    recipe += '[[start]]\nwhen = "later"\ncommand = "false"\n'
    (tmp_path / "store.toml").write_text(recipe)
    (tmp_path / "t.toml").write_text(
        'title = "t"\nseconds = 600\ncluster.nodes = 1\nstep = [{ do = "node restart n1" }]\n'
        'workload = { kind = "g-set", concurrency = 1, settle_s = 600 }'
    )
    with pytest.raises(VerdictError) as raised:
        Deck(tmp_path).play(
            tmp_path / "t.toml", server=tmp_path / "store.toml", client=CLIENTS / "store_client.py"
        )
    result = raised.value.result
    assert {x.judge for x in result.problems if x.verdict == "fail"} == {"no crash", "recovery"}
    assert "not checked: the final reads, because the run had failed" in result.notes
