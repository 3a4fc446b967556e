"""The search, with a function in place of the cluster."""

from itertools import count

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import SIMULATED, Evidence, PlayedStep
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.moments import parse_moment
from cluster.testing.chaos.scenario.script import Invariants, Scenario, Step
from cluster.testing.check.finding import Anomaly, Finding, Judgement, Topic, Verdict
from cluster.testing.shrink.folder import write_folder
from cluster.testing.shrink.search import Shrinker

STEPS = tuple(Step(at=10 * n, do=parse_command(f"node kill n{n} --for 3s")) for n in range(1, 10))
LONG = Scenario("t", "t", seconds=100, step=STEPS)
PASS = Finding("set", Verdict.PASS, "")


def failure(anomaly="lost", topic=Topic.DATA, **facts):
    found = Finding("set", Verdict.FAIL, "", topic=topic).changed(
        anomalies=[Anomaly(anomaly, "", [])]
    )
    return found.with_facts(**facts)


def needing(*nodes, otherwise=PASS):
    def judge(scenario):
        times = [step.at for step in scenario.step if str(step.do).split()[2] in nodes]
        return failure(at_s=times[-1] + 1) if len(times) == len(nodes) else otherwise

    return judge


def killed(best):
    return [str(step.do).split()[2] for step in best.scenario.step]


@pytest.fixture
def shrink(tmp_path):
    def shrink(judge, start=LONG, seconds=600, **evidence):
        def run(scenario, directory):
            judgement = Judgement([judge(scenario)])
            return RunResult(directory, Evidence(scenario, 1, **evidence), judgement=judgement)

        return Shrinker(run(start, tmp_path), run, tmp_path, print).shrink(seconds)

    return shrink


@pytest.mark.parametrize(
    "otherwise", [PASS, failure("invented"), Finding("no crash", Verdict.FAIL, "")]
)
def test_only_the_faults_of_the_same_finding_stay(shrink, tmp_path, otherwise):
    best = shrink(needing("n2", "n7", otherwise=otherwise))
    assert killed(best) == ["n2", "n7"]
    assert (best.scenario.seconds, best.scenario.workload.concurrency) == (10, 1)
    assert best.is_complete
    assert list(tmp_path.iterdir()) == [best.result.directory]


def test_the_first_try_is_the_fault_before_the_finding(shrink, capsys):
    shrink(needing("n6"))
    assert "1 fault, 8 clients, 5.0 s: the same finding" in capsys.readouterr().out.splitlines()[1]


def test_a_finding_in_a_step_that_took_long_is_not_blamed_on_later_steps(shrink, capsys):
    played = [PlayedStep(step, step.at, fault=n) for n, step in enumerate(STEPS[:2], 1)]
    faults = {n: FaultTruth(n, "kill", (n,), "", 10_000 * n, None, None, 1, "") for n in (1, 2)}

    def judge(scenario):
        return failure(at_s=55) if any("n2" in str(x.do) for x in scenario.step) else PASS

    shrink(judge, played=played, faults=faults)
    assert "1 fault, 8 clients, 7.0 s: the same finding" in capsys.readouterr().out.splitlines()[1]


def test_a_scenario_that_fails_only_once_is_not_kept(shrink):
    runs = count()
    best = shrink(lambda _: failure() if next(runs) < 2 else PASS)
    assert (best.scenario, best.frequency) == (LONG, "it failed in 0 of 5 further runs")


def test_ctrl_c_keeps_the_best_so_far(shrink, tmp_path):
    def judge(scenario):
        if not scenario.step:
            raise KeyboardInterrupt
        return needing("n6")(scenario)

    best = shrink(judge)
    assert (killed(best), best.is_interrupted, best.is_complete) == (["n6"], True, False)
    assert list(tmp_path.iterdir()) == [best.result.directory]


def test_the_time_limit_keeps_the_best_so_far(shrink, monkeypatch):
    runs = []
    for module in ("cluster.testing.shrink.search", "cluster.testing.sim.campaigns.shrink"):
        monkeypatch.setattr(f"{module}.monotonic", lambda: len(runs))
    best = shrink(lambda one: runs.append(one) or needing("n6")(one), seconds=2)
    assert (killed(best), best.is_complete, len(runs)) == (["n6"], False, 3)


def test_a_failed_expectation_keeps_its_steps(shrink):
    assert shrink(lambda _: failure(topic=Topic.STEP)).scenario == LONG


def test_a_broken_limit_keeps_the_step_that_ends_an_outage(shrink):
    outage = (
        Step(at=1, do=parse_command("node kill all")),
        Step(at=2, do=parse_command("node start all")),
    )
    start = Scenario("t", seconds=100, step=outage + STEPS, invariants=Invariants(gap_s_max=5))
    best = shrink(lambda _: failure(topic=Topic.SERVICE), start)
    assert (best.scenario.step, best.scenario.seconds) == (outage, 100)


@pytest.mark.parametrize(("needed", "kept"), [("it", ["n9", "it"]), ("n9", ["n9"])])
def test_a_step_with_a_moment_never_stays_without_its_cause(shrink, needed, kept):
    aimed = Step(at=90, when=parse_moment("n9 starts"), do=parse_command("node kill it --for 1s"))
    start = Scenario("t", seconds=100, step=(*STEPS, aimed))
    assert killed(shrink(needing(needed), start)) == kept


def test_the_clients_of_the_simulator_stay(shrink):
    best = shrink(needing("n6"), system=SIMULATED)
    assert (killed(best), best.scenario.workload) == (["n6"], LONG.workload)


@pytest.mark.long(3)
def test_the_page_hides_a_value_but_not_its_absence(shrink, tmp_path):
    best = shrink(lambda _: Finding("set", Verdict.FAIL, "read → 'no such key', read → 'value'"))
    write_folder(tmp_path, best, Plan(scenario=best.scenario))
    assert "read → no such key, read → […]" in (tmp_path / "README.md").read_text("utf-8")
