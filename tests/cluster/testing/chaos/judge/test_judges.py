"""Each workload and each judge of a run passes what is right, and fails what is wrong."""

import itertools
from dataclasses import replace
from functools import partial
from random import Random

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import HISTORY, Evidence, PlayedStep, Sample
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Invariants, Scenario, Step, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS, WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.kinds.built_in.transport import call_store
from tests.cluster.testing.chaos.memory import Memory

FAULT = FaultTruth(1, "disk-fail", (2,), "disk fail n2", 1_000, 2_000, None, 1, "<b>once</b>")
CRASH = Event(1, 1_500, "system", "crashed", 2, "n2 crashed", "exit 74 · leader lost")


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("forgetful", [False, True])
@pytest.mark.parametrize(
    "kind",
    [kind for kind in BUILT_IN_WORKLOADS if kind not in ("watch", "lock", "log", "percolator")],
)
def test_a_workload_shows_a_lost_write_and_the_report_draws_it(kind, forgetful, tmp_path):
    traffic = Traffic(kind, skew=1, value_bytes=(0, 50), input=__file__)
    evidence = Evidence(Scenario("", workload=traffic), 1, model=WORKLOADS[kind].model, seconds=1)
    store, rng = Memory(forgetful=forgetful), Random(1)
    with (tmp_path / HISTORY).open("w") as stream:
        recorder = HistoryRecorder(stream, itertools.count(0, 10**6).__next__, evidence.model)
        workload = WORKLOADS[kind](options_of(evidence.scenario, 1), recorder)

        def work():
            for _ in range(125):
                assert (yield from workload.read(workload.pick(rng)))
                assert (yield from workload.change(rng))

        drive(work(), partial(call_store, store))
    evidence.save(tmp_path)
    result = conclude(tmp_path)
    assert result.verdict == ("fail" if forgetful else "pass"), str(result)
    assert result.availability == pytest.approx(0.5, abs=0.01), "nothing was written after 0.5 s"
    assert ("What went wrong" in (tmp_path / "report.html").read_text()) == forgetful


@pytest.mark.parametrize(
    ("changes", "problems"),
    [
        ({"events": [CRASH]}, []),
        ({"events": [replace(CRASH, node=3)]}, ["no crash"]),
        ({"events": [replace(CRASH, unix_ms=9_000)]}, ["no crash"]),
        ({"events": [CRASH], "faults": {1: replace(FAULT, action="disk-full")}}, ["no crash"]),
        ({"faults": {1: replace(FAULT, strikes=0)}}, ["faults struck"]),
        ({"faults": {1: replace(FAULT, strikes=0)}, "optional": [1]}, ["faults struck"]),
        ({"faults": {1: FAULT, 2: replace(FAULT, number=2, strikes=0)}, "optional": [1, 2]}, []),
        (
            {"faults": {1: replace(FAULT, action="file-wipe", unnoticed=True)}},
            ["damage is refused"],
        ),
        ({"samples": [Sample(0, {}, [(1, 1)]), Sample(1, {}, [(1, 2)])]}, ["one leader per term"]),
        ({"samples": [Sample(0, {}, [(1, 1)]), Sample(1, {}, [(3, 2)])]}, ["elections_max"]),
        (
            {"samples": [Sample(0, {}, [], {"n1": 11}, {"n1": 11})]},
            ["memory_mb_max", "descriptors_max"],
        ),
        ({"samples": [Sample(0, {}, [], {"n1": 1, "n2": 1}, {"n1": 1})]}, ["descriptors_max"]),
        ({"samples": [Sample(0, {}, [], {"n1": 1}, {"n1": 1})]}, []),
        ({"events": [replace(CRASH, effect="exit 1")]}, ["no crash"]),
        ({"optional": [1], "left_out": ["net ring all", "node kill n9"]}, ["faults struck"]),
        (
            {
                "scenario": Scenario(
                    "", workload=Traffic(rate=1), invariants=Invariants(gap_s_max=1)
                )
            },
            ["gap_s_max"],
        ),
        ({"model": "register"}, ["history"]),
    ],
)
def test_the_judges_of_a_run(changes, problems, tmp_path):
    limits = Invariants(elections_max=1, memory_mb_max=10, descriptors_max=10)
    evidence = replace(Evidence(Scenario("", invariants=limits), 1, faults={1: FAULT}), **changes)
    evidence.samples.append(Sample(2, {}, [(1, 1)], {"n1": 1}, {"n1": 1}))
    evidence.save(tmp_path)
    assert [one.judge for one in conclude(tmp_path).problems] == problems
    assert "<b>once" not in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    ("cut_ms", "said"),
    [(1_500, "`net partition n1` was active at the same time"), (5_000, "by hand")],
)
def test_a_declared_fault_that_failed_counts_once_and_the_hint_names_what_stood(
    cut_ms, said, tmp_path
):
    cut = FaultTruth(
        1, "net-partition", (1,), "net partition n1", cut_ms, cut_ms + 900, None, 9, ""
    )
    failed = FaultTruth(2, "fault", (1,), "node fault n1 flag", 2_000, 2_100, None, 0, "no effect")
    step = Step(do=parse_command("node fault random flag --for 5s"), optional=True)
    evidence = Evidence(Scenario(""), 1, faults={1: cut, 2: failed}, left_out=[str(step.do)])
    evidence.played.append(PlayedStep(step, 2))
    evidence.save(tmp_path)
    (finding,) = [one for one in conclude(tmp_path).problems if one.judge == "faults struck"]
    assert finding.reason.startswith("1 of 2 faults took effect")
    assert said in finding.advice
