"""A pass needs evidence of each thing that was to be tested, and nothing else makes up for it."""

import io
import itertools
from dataclasses import replace

import pytest

from cluster.common.scenario_terms import NemesisKind
from cluster.emulator.status.faults import CutTruth, FaultTruth
from cluster.emulator.status.guests import GuestReport
from cluster.testing.chaos.evidence.attempts import Attempt, AttemptRecorder, attempts_of
from cluster.testing.chaos.evidence.coverage import coverage_of, with_coverage
from cluster.testing.chaos.evidence.exposure import nemesis_of
from cluster.testing.chaos.evidence.record import CommandRecord, Evidence, Sample, Scope
from cluster.testing.chaos.play.last_writes import refusal
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.nemesis import draw_faults
from cluster.testing.chaos.scenario.script import Nemesis, Scenario, ScenarioCluster
from cluster.testing.chaos.workloads.messages import error_name
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.formats.detect import read_history
from tests.support.steps import fault_parts, mix_of

NODES = ["n1", "n2", "n3"]
HELD = [Finding("linearizable", Verdict.PASS, "")]


def fault(line, begin_s=2, end_s=5, strikes=1):
    verb, selector, _ = fault_parts(line)
    nodes = tuple(int(name[1:]) for name in selector.split(",") if name != "all") or (1, 2, 3)
    begin_ms, end_ms = round(1000 * begin_s), round(1000 * end_s)
    return FaultTruth(0, verb.name, nodes, line, begin_ms, end_ms, None, strikes, "")


def run(*faults, nemesis=(), **fields):
    scenario = Scenario("", cluster=ScenarioCluster(3), nemesis=Nemesis(nemesis))
    numbered = {n: replace(one, number=n) for n, one in enumerate(faults, 1)}
    scope = Scope(NODES, ["read", "write"], healed_s=9)
    fields = {"model": "cas", "scope": scope, "optional": [*numbered] if nemesis else []} | fields
    return Evidence(scenario, 1, faults=numbered, **fields)


def traffic(keeps=lambda one: True):
    """Each node is read and written twice per second, for 10 s."""
    attempts = (
        Attempt(kind, node, kind == "write", tick / 2, tick / 2 + 0.01, is_ok=True)
        for tick in range(20)
        for node in NODES
        for kind in ("read", "write")
    )
    return [one for one in attempts if keeps(one)]


def missing(evidence, attempts):
    return [one.reason for one in coverage_of(evidence, attempts).missing]


def test_a_complete_run_states_its_faults_operations_and_last_write():
    faults = fault("net partition n1"), fault("node kill n2", 6, 8)
    coverage = coverage_of(evidence := run(*faults, nemesis=("partition", "kill")), traffic())
    (line,) = coverage.lines()
    assert line == (
        "tested: net partition (1), node kill (1), with requests on each side in 1 of 1 splits;"
        " read (60), write (60); writes resumed 0.0 s after the last fault"
    )
    assert with_coverage(evidence, coverage, HELD) == HELD


@pytest.mark.parametrize(
    "line", ["net ring all", "net partition n1 --peer n2", "net isolate n2,n3", "net bridge n1"]
)
def test_a_split_into_three_sides_needs_requests_on_the_third(line):
    spared = traffic(lambda one: one.node != "n3" or not 1 < one.began_s < 6)
    assert missing(run(fault(line)), spared) == [f"no request reached n3 during `{line}`"]
    assert missing(run(fault(line)), traffic()) == []


def test_many_kills_do_not_make_up_for_a_partition_without_effect():
    faults = [fault("node kill n2")] * 9 + [fault("net partition n1", strikes=0)]
    coverage = coverage_of(evidence := run(*faults, nemesis=("kill", "partition")), traffic())
    assert coverage.lines()[1] == "not tested: --nemesis partition"
    finding = with_coverage(evidence, coverage, HELD)[-1]
    assert (finding.judge, finding.verdict) == ("coverage", Verdict.UNKNOWN)
    assert "partition had an effect, of 1" in finding.reason
    assert "--nemesis-interval" in finding.advice


def test_each_verb_of_a_small_mix_must_strike_and_a_large_mix_is_a_sample():
    evidence = run(fault("node kill n2"), optional=[1])
    small = {"node kill random": 9, "net isolate n1": 1, "net heal all": 1}
    evidence.scenario = Scenario("", mix=mix_of(small))
    assert missing(evidence, traffic()) == [
        "`net isolate n1` of the mix never took effect while requests could see it"
    ]
    evidence.scenario = Scenario("", mix=load("random").mix)
    assert not missing(evidence, traffic())


@pytest.mark.parametrize("kind", NemesisKind.__args__)
def test_each_drawn_fault_counts_for_its_own_kind(kind):
    lines = [str(fault) for _, fault in draw_faults(kind, 5, 1, interval_s=1, seconds=60)]
    assert {nemesis_of(fault(line)) for line in lines} == {kind}


@pytest.mark.parametrize("silent", [["n1"], ["n2", "n3"]])
def test_a_partition_needs_requests_on_each_side(silent):
    attempts = traffic(lambda one: not (one.node in silent and 1.5 < one.began_s < 5.5))
    assert missing(run(fault("net partition n1"), nemesis=("partition",)), attempts) == [
        "no fault of the kind partition overlapped with requests on each of its sides"
    ]
    assert missing(run(fault("net isolate n1")), attempts) == [
        f"no request reached {','.join(silent)} during `net isolate n1`"
    ]


def test_a_request_that_waits_through_a_fault_has_reached_its_side():
    attempts = traffic(lambda one: not (one.node == "n1" and 1.5 < one.began_s < 5.5))
    next(one for one in attempts if (one.node, one.began_s) == ("n1", 1.5)).ended_s = 5.2
    assert not missing(run(fault("net isolate n1")), attempts)


def test_a_drawn_partition_of_a_dead_node_tests_nothing_but_a_step_may_want_it():
    samples = [Sample(3, {1: "down", 2: "leader", 3: "follower"}, [])]
    assert missing(
        run(fault("net partition n1"), nemesis=("partition",), samples=samples), traffic()
    )
    assert not missing(run(fault("net partition n1"), samples=samples), traffic())


def test_a_brief_step_needs_only_some_request():
    assert not missing(run(fault("net isolate n1", 1.9, 2.1)), traffic(lambda x: x.node == "n2"))
    assert missing(run(fault("net isolate n1", 2.1, 2.2)), traffic())


def test_a_kill_before_the_first_write_had_nothing_to_lose():
    attempts = traffic(lambda one: one.began_s > 2)
    assert missing(run(fault("node kill all"), nemesis=("kill",)), attempts) == [
        "no fault of the kind kill came after an acknowledged write"
    ]


@pytest.mark.parametrize(("used_links", "is_missing"), [((), False), (((2, 3),), True)])
def test_only_nodes_that_never_talk_need_no_fault_of_links(used_links, is_missing):
    guests = GuestReport(used_links=used_links)
    evidence = run(fault("net mute n1", strikes=0), nemesis=("one-way",), guests=guests)
    assert bool(missing(evidence, traffic())) == is_missing


def test_each_kind_must_strike_before_a_command_ends():
    faults = fault("node kill n1"), fault("net partition n1")
    fields = {"model": "", "scope": Scope(late=[2]), "client": CommandRecord(["true"])}
    coverage = coverage_of(run(*faults, nemesis=("kill", "partition"), **fields), [])
    assert coverage.text == "node kill (1); requests were not recorded"
    assert [one.reason for one in coverage.missing] == [
        "no fault of the kind partition took effect while the command ran"
    ]


def test_each_kind_of_operation_must_be_sent_and_succeed():
    assert missing(run(), traffic(lambda one: one.kind != "read")) == ["no `read` was sent"]
    attempts = [replace(one, is_ok=one.kind != "read") for one in traffic()]
    assert missing(run(), attempts) == ["no `read` succeeded in 60 tries"]


def test_reads_after_the_last_fault_do_not_make_up_for_a_write():
    evidence = run(fault("node kill n1"))
    attempts = traffic(lambda one: one.kind == "read" or one.began_s < 9)
    assert missing(evidence, attempts) == ["no write was acknowledged after the last fault"]
    attempts += [Attempt("balance", "n1", True, 9.5, 9.6, is_ok=True)]
    attempts += [Attempt("write", "n1", True, 9.7, 9.8)] * 10
    assert missing(evidence, attempts) == ["after the last fault, no `write` succeeded in 10 tries"]
    assert coverage_of(evidence, attempts).resumed_s is None


def test_writes_that_ended_for_another_reason_are_neither_missed_nor_claimed():
    evidence = run(fault("node kill n1"), scope=Scope(NODES, healed_s=9, are_writes_over=True))
    coverage = coverage_of(evidence, traffic(lambda one: one.kind == "read" or one.began_s < 1))
    assert (coverage.missing, coverage.resumed_s) == ([], None)


def test_a_node_that_never_took_a_request_is_no_side_with_requests():
    stream = io.StringIO()
    recorder = AttemptRecorder(stream, itertools.count(3 * 10**9).__next__, "cas")
    recorder.fail(recorder.invoke("read", 1, name="c1@n1"), f"{error_name(1)}: refused")
    evidence, others = run(fault("net partition n1")), traffic(lambda one: one.node != "n1")
    for unsent in (recorder.attempts, attempts_of(read_history(stream.getvalue().encode()))):
        assert coverage_of(evidence, [*unsent, *others]).splits_asked == 0
        # A node may close its connections while it is cut off.
        assert coverage_of(evidence, [traffic()[0], *unsent, *others]).splits_asked == 1


def test_a_judge_cannot_accuse_of_what_the_final_requests_had_no_time_to_read():
    evidence = run(scope=Scope(is_read_in_part=True))
    failed = [Finding("", Verdict.FAIL, "lost", topic=x) for x in (Topic.OWN_JUDGE, Topic.DATA)]
    found = with_coverage(evidence, coverage_of(evidence, traffic()), failed)
    assert [one.verdict for one in found] == ["unknown", "fail"]


@pytest.mark.parametrize(("scope", "verdict"), [(None, "pass"), (Scope(), "unknown")])
def test_a_run_of_an_earlier_release_is_judged_as_before(scope, verdict, tmp_path):
    run(fault("node kill n1"), nemesis=("kill", "pause"), model="", scope=scope).save(tmp_path)
    result = conclude(tmp_path)
    assert result.verdict == verdict
    assert ("earlier release" in result.coverage.text) == (scope is None)


def test_a_run_and_its_judge_see_the_same_attempts():
    stream = io.StringIO()
    recorder = AttemptRecorder(stream, itertools.count(0, 10**6).__next__, "cas")
    first, second = recorder.invoke("write", 1, 1, name="c1@n2"), recorder.invoke("read", 1)
    recorder.info(first, "timeout")
    recorder.ok(second, 1)
    recorder.fail(recorder.invoke("txn", 1, (("r", 1, None),), name="c1@n2"), "no")
    recorder.invoke("txn", 1, (("w", 1, 2),))
    assert attempts_of(read_history(stream.getvalue().encode())) == recorder.attempts
    assert [one.is_change for one in recorder.attempts] == [True, False, False, True]


def test_writes_that_were_refused_in_the_end_are_a_failure_and_no_omission():
    evidence = run(fault("node kill n1"), found=[refusal("98 were tried in 30 s", 9)])
    attempts = traffic(lambda one: one.kind == "read" or one.began_s < 9)
    assert coverage_of(evidence, attempts).lines() == [
        "tested: node kill (1); read (60), write (54)"
    ]


def test_a_kind_that_never_succeeded_is_named_once():
    attempts = [*traffic(), *[Attempt("cas", "n1", True, 9.7, 9.8)] * 10]
    assert coverage_of(run(fault("node kill n1")), attempts).lines()[1] == "not tested: cas"


def with_arrivals(line, arrivals, leaders=()):
    samples = [Sample(3, dict.fromkeys((1, 2, 3), "follower"), [(0, x) for x in leaders])]
    evidence = run(fault(line), samples=samples)
    evidence.scope.arrivals = dict(enumerate(arrivals, 1))
    return evidence


@pytest.mark.parametrize(
    ("line", "times", "asked"),
    [("net isolate n2", [3], 1), ("net isolate n2", [1, 5.1], 0), ("node pause n2", [5.1], 0)],
)
def test_a_side_of_real_servers_counts_only_if_bytes_arrived_during_the_split(line, times, asked):
    coverage = coverage_of(with_arrivals(line, ([3], times, [])), traffic())
    assert (coverage.splits_asked, coverage.missing) == (asked, [])


@pytest.mark.parametrize(("leaders", "passes"), [((), False), ((1, 2), False), ((1,), True)])
def test_clients_that_ask_one_node_pass_only_if_it_led_throughout(leaders, passes):
    evidence = with_arrivals("net isolate n2", ([3], [], []), leaders)
    assert "0 of 1 splits (none was seen at n2,n3)" in coverage_of(evidence, traffic()).text
    reasons = ["all requests went to n1, so the splits have not tested n2,n3"]
    assert missing(evidence, traffic()) == ([] if passes else reasons)


def test_standbys_that_refuse_their_clients_are_not_taken_for_a_fixed_address():
    attempts = [replace(one, is_ok=one.node == "n1") for one in traffic()]
    assert missing(with_arrivals("net isolate n2", ([3], [], [])), attempts) == []


def test_writes_resume_with_the_first_acknowledgement_and_not_with_the_end_of_the_run():
    evidence = run(fault("node kill n1", 1, 2))
    refused = [replace(one, is_ok=not 1 < one.began_s < 4) for one in traffic()]
    assert "writes resumed 2.0 s after" in coverage_of(evidence, refused).text
    unsent = traffic(lambda one: not 1 < one.began_s < 4)
    assert "writes resumed at most 2.0 s after" in coverage_of(evidence, unsent).text


@pytest.mark.parametrize("lost", [0, 9])
def test_a_torn_cut_that_took_nothing_from_a_server_says_so(lost):
    evidence = run(replace(fault("disk torn n1"), own_files=(CutTruth(node=1, lost_bytes=lost),)))
    evidence.scenario = Scenario("", cluster=ScenarioCluster(3, server="etcd"))
    assert ("no write was torn" in coverage_of(evidence, traffic()).text) == (not lost)
