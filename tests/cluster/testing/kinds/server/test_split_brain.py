"""Too many leaders fail a run only for time that is proven."""

from dataclasses import replace

import pytest

from cluster.kinds.server.host.health import Health
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Verdict
from cluster.testing.kinds.server.split_brain import Overlaps
from node.status.metrics import NodeSnapshot
from tests.support.parts import APP, STORE, server_node, system_frame

SECOND = 10**9


def claim(node, asked_s, *, since_s=1, thawed_ms=1_000, **more):
    times = dict.fromkeys(("ready_ns", "role_ns"), int(asked_s * SECOND))
    part = server_node(node, "leader", leads_since_ns=since_s * SECOND, **times | more)
    return replace(part, process=replace(part.process, since_unix_ms=thawed_ms))


def judged(old, app=APP, times=tuple(x / 5 for x in range(50, 100))):
    """From 10 s to 20 s, n5 leads. `old(now_s)` gives the other nodes that differ."""
    overlaps, evidence = Overlaps(), Evidence(Scenario("t"), 1)
    for now_s in times:
        frame = system_frame(claim(5, now_s - 0.1, since_s=9), *old(now_s), parts=(STORE, app))
        frame = replace(frame, unix_ms=int(1000 * now_s))
        evidence.sample(frame)
        overlaps.see(frame, int(now_s * SECOND))
    overlaps.judge_terms(evidence)
    overlaps.judge(evidence)
    return evidence


def failures(evidence):
    return [one.reason for one in evidence.found if one.verdict is Verdict.FAIL]


def test_an_old_leader_that_goes_on_fails_the_run_with_the_story():
    (reason,) = failures(judged(lambda now_s: [claim(4, now_s - 0.1)] * (now_s < 13)))
    assert reason == (
        "n4 and n5 both claimed to lead app for at least 2.7 s, from 10.0 s;"
        " n4 did not step down when n5 took over; the recipe allows 2 s (overlap_s)"
    )


def test_an_old_leader_that_fails_its_check_of_readiness_still_claims_to_lead():
    health = Health(NodeSnapshot(4, 1, 1, 0), 0)
    health.note(server_node(4, "leader").snapshot, SECOND, SECOND)

    def old(now_s):
        part, now_ns = server_node(4, "leader", ready=False), int(now_s * SECOND)
        health.note(part.snapshot, now_ns - SECOND // 10, now_ns)
        return [replace(part, snapshot=health.status(now_ns))]

    assert "n4 did not step down" in "".join(failures(judged(old)))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "old",
    [
        pytest.param(lambda t: [claim(4, t - 0.1)] * (t < 12), id="steps down in time"),
        pytest.param(lambda t: [claim(4, 9.9)], id="only an old answer"),
        pytest.param(lambda t: [claim(4, t, ready=False, ready_ns=0)], id="still starting"),
        pytest.param(lambda t: [claim(4, t, state="frozen")], id="frozen"),
        pytest.param(lambda t: [claim(4, t, thawed_ms=int(t))], id="paused between the looks"),
        pytest.param(lambda t: [claim(4, t, since_s=int(t))], id="followed between the looks"),
    ],
)
def test_a_right_program_is_not_accused(old):
    evidence = judged(old)
    assert not failures(evidence)
    assert "no split brain" in [one.judge for one in evidence.found]


def test_the_time_in_which_the_machine_stood_still_does_not_count():
    assert not failures(judged(lambda now_s: [claim(4, now_s - 0.1)], times=(10, 40, 40.2)))


def test_a_sharded_part_may_have_its_number_of_leaders_and_no_more():
    shards = replace(APP, leaders=2)
    assert not failures(judged(lambda t: [claim(4, t)], shards))
    assert "n4, n6 and n5 all" in failures(judged(lambda t: [claim(4, t), claim(6, t)], shards))[0]
    assert not failures(judged(lambda t: [claim(4, t), claim(6, t)], replace(APP, leaders=None)))


def test_without_a_tolerance_a_long_overlap_gets_a_note():
    evidence = judged(lambda t: [claim(4, t)], replace(APP, overlap_s=None))
    assert not failures(evidence)
    assert "n4 and n5 both claimed to lead app" in evidence.notes[0]


@pytest.mark.parametrize(("term", "wrong"), [(6, []), (7, ["n4 and n5 both led in term 7"])])
def test_terms_are_compared_only_within_a_part(term, wrong):
    def leaders(now_s):  # etcd is in term 7, too
        return [claim(4, now_s, term=term), claim(5, now_s, term=7)]

    evidence = judged(leaders, replace(APP, overlap_s=None))
    assert (failures(evidence), evidence.notes) == (wrong, [])
