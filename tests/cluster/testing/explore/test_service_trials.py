"""Which faults `explore` chooses for a service, and how it tells them."""

import pytest

from cluster.common.files.requests import WITH_RECORDS, Request
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.explore.attempt import Attempt, Effect
from cluster.testing.explore.idle_loop import of_service
from cluster.testing.explore.plan import Observed, Trial, plan_for
from cluster.testing.explore.wording import failure

WRITES = "Put", "Txn", "OffsetCommit", "LeaseGrant"


def request(title, at_s=0.0, copy=1, **fields):
    method, _, key = title.partition(" ")
    ranges = ((key.encode(), key.encode() + b"\0"),) if key else ()
    access = "write" if method in WRITES else "read"
    fields = {"outcome": "ok", "ended_s": at_s} | fields
    return Request(1, 50_000, method, at_s, ranges, access, copy=copy, **fields)


def plan(*block, copies=1, idle=(), earlier=(), without=()):
    run = Observed(earlier, of_service(block, idle) if copies else block, copies=copies, idle=idle)
    return plan_for(run, run, without)


def lines(found, *names):
    return [str(x.command).removeprefix("client ") for x in found.trials if x.name in names]


def test_a_write_is_hit_before_and_after_it_is_applied_and_a_read_once():
    assert lines(plan(request("Range a"), request("Put a")), "crash", "stop") == [
        "crash all Put --key a --nth 1",
        "crash all Put --applied --key a --nth 1",
        "stop all Put --key a --nth 1",
        "stop all Put --applied --key a --nth 1",
        "crash all Range --key a --nth 1",
        "stop all Range --key a --nth 1",
    ]


def test_a_program_that_is_no_service_is_never_crashed_and_a_services_nodes_never_die():
    assert not lines(plan(request("Put a", copy=0), copies=0), "crash", "stop", "race", "outage")
    found = plan(request("Watch a"), request("Put a"))
    assert lines(found, "outage")
    assert not [x for x in found.trials if "kill" in str(x.command)]


@pytest.mark.parametrize(
    ("before", "copies", "without", "names"),
    [
        ([], 1, (), set()),
        ([], 2, ("expire-lease",), {"race", "pause"}),
        (["LeaseGrant"], 1, (), {"pause"}),
        (["LeaseGrant"], 2, ("expire-lease",), {"race"}),
    ],
)
def test_a_pause_needs_a_lease_or_a_rival_and_a_race_a_rival(before, copies, without, names):
    found = plan(*map(request, [*before, "Put a"]), copies=copies, without=without)
    at_put = {x.name for x in found.trials if x.command.options["requests"] == "Put"}
    assert at_put & {"race", "pause"} == names


def test_a_lease_of_the_test_does_not_count():
    found = plan(request("Put a"), earlier=[request("LeaseGrant", copy=0)])
    assert not lines(found, "expire-lease", "pause")


def test_the_idle_loop_gets_faults_at_first_and_after_work_and_the_work_gets_all():
    titles = ["Range q"] * 5 + ["Put done"] * 5 + ["Range q"] * 30
    found = plan(*map(request, titles, range(40), strict=True), idle=[(7, 40)])
    crashes = [x.command.options for x in found.trials if x.name == "crash"]
    assert [x["nth"] for x in crashes if x["requests"] == "Range"] == [1, 2, 6]
    assert {x["nth"] for x in crashes if x["requests"] == "Put"} == {1, 2, 3, 4, 5}


def test_the_waits_follow_the_pauses_of_each_copy_and_not_its_start_or_its_polls():
    fetched = request("Fetch a", 20, outcome=WITH_RECORDS)
    found = plan(
        fetched,
        request("Fetch a", 21),
        request("OffsetCommit a", 22),
        request("JoinGroup", 50, 2),
        copies=2,
    )
    assert found.calm_s == 3
    assert lines(found, "race")[0].endswith("--quiet 4s")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("crash all Put --applied", "is killed after its first Put on `a` is applied"),
        ("stop all Put", "gets SIGTERM before its first Put on `a` is applied"),
        ("race all Put", "is overtaken by the other copies just before its first Put on `a`"),
        (
            "pause all Put",
            "is paused at the reply to its first Put on `a`, until the other copies have acted",
        ),
    ],
)
def test_a_failure_names_the_copy_and_counts_only_its_own_requests(line, words):
    block = [request("Put a"), request("Put b", copy=2), request("Put a", copy=2, fault=7)]
    trial = Trial("", parse_fault(f"client {line} --key a --nth 2"))
    attempt = Attempt(trial, observed=Observed([], block, copies=2), fault=7, effect=Effect.STRUCK)
    assert failure(attempt) == f"fails if copy 2 {words}"


def test_a_fenced_write_is_work_although_the_idle_loop_has_the_same_first_key():
    block = [request("Txn lock", at_s) for at_s in range(40)]
    block[5].ranges += request("Put sum").ranges
    found = plan(*block, copies=2, idle=[(7, 40)])
    assert {"crash all Txn --key sum --nth 1", "race all Txn --key sum --nth 1 --quiet 2s"} <= set(
        lines(found, "crash", "race")
    )


def test_no_fault_waits_for_a_reply_that_comes_only_at_the_shutdown():
    found = plan(request("Put a", 1, ended_s=9), idle=[(2, 8)])
    assert lines(found, "crash", "fail-after", "lose-reply") == ["crash all Put --key a --nth 1"]
