"""Which faults `explore` chooses for the requests of a block, and how it tells them."""

import re
import uuid

import pytest

from cluster.common.exits import UsageError
from cluster.common.files.requests import UNANSWERED, WITH_RECORDS, Request
from cluster.emulator.faults.apis import REQUESTS, fitting_error
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.explore.attempt import Attempt, Effect
from cluster.testing.explore.outcomes import FAULTS, OUTCOMES
from cluster.testing.explore.plan import Observed, Trial, plan_for
from cluster.testing.explore.wording import around, failure, python_line, sentence
from tests.support.paths import ROOT

WRITES = "Put", "Txn", "Produce", "EndTxn", "OffsetCommit", "LeaseGrant"


def request(text, **fields):
    method, _, key = text.partition(" ")
    ranges = ((key.encode(), key.encode() + b"\0"),) if key else ()
    fields = {
        "ranges": ranges,
        "access": "write" if method in WRITES else "read",
        "outcome": "ok",
    } | fields
    return Request(1, 50_000, method, 0.0, **fields)


def plan(*block, earlier=(), first=None, without=(), nodes=3):
    def requests(texts):
        return [request(x) if isinstance(x, str) else x for x in texts]

    runs = (Observed(requests(earlier), requests(x), nodes=nodes) for x in (first or block, block))
    return plan_for(*runs, without)


def trials(*block, **options):
    return plan(*block, **options).trials


def errors(found, name):
    return {x.command.options["error"] for x in found if x.name == name}


def lines(found, name):
    return [str(x.command) for x in found if x.name == name]


def aims(found, name):
    options = (x.command.options for x in found if x.name == name)
    return [
        (x["requests"], x.get("key") or x.get("topic"), x["nth"]) for x in options if x.get("nth")
    ]


def test_a_write_gets_every_fault_and_a_read_is_never_applied_and_failed():
    found = trials("Range balance", "Txn balance")
    of = {
        x: [y.name for y in found if y.command.options["requests"] == x] for x in ("Range", "Txn")
    }
    assert of == {
        "Range": ["fail", "reset", "disconnect", "twice", "kill", "lose-reply"],
        "Txn": [
            "fail",
            "fail-after",
            "reset",
            "disconnect",
            "apply-late",
            "twice",
            "twice",
            "kill",
            "lose-reply",
        ],
    }
    assert all(x.is_needed for x in found)


@pytest.mark.parametrize("deadline_s", [0, 2, 8, 60])
def test_a_lost_reply_is_silent_for_longer_than_the_client_waits(deadline_s):
    (lost,) = (x for x in trials(request("Put a", deadline_s=deadline_s)) if x.name == "lose-reply")
    assert lost.command.options["reset_ms"] > 60_000


def test_the_timeout_of_a_client_is_awaited_once_for_each_kind_of_write_and_method_of_reading():
    found = trials("Range a", "Put a", "Range b", "Put b", "Put a")
    assert aims(found, "lose-reply") == [("Range", "a", 1), ("Put", "a", 1), ("Put", "b", 1)]


def test_an_empty_range_has_no_subject_and_a_request_without_faults_is_noted():
    found = plan(request("Range", ranges=((b"a", b"a"),)), "MemberPromote")
    assert aims(found.trials, "fail") == [("Range", None, 1)]
    assert found.notes == ["no fault can name MemberPromote"]


def test_a_stored_batch_can_get_each_error_that_kafka_gives_after_the_append():
    assert errors(trials("Produce t"), "fail-after") == {
        "REQUEST_TIMED_OUT",
        "NOT_LEADER_OR_FOLLOWER",
        "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    }
    assert "COORDINATOR_NOT_AVAILABLE" in errors(trials("EndTxn"), "fail-after")


@pytest.mark.parametrize(
    ("text", "error"),
    [("CreateTopics t", "NOT_CONTROLLER"), ("OffsetCommit t", "REQUEST_TIMED_OUT")],
)
def test_no_request_gets_an_error_that_kafka_never_sends(text, error):
    found = trials(request(text, access="write"))
    assert error not in {x.command.options.get("error") for x in found}
    with pytest.raises(UsageError, match="never answers"):
        fitting_error(text.split()[0], error)


@pytest.mark.parametrize(
    ("error", "without", "given"),
    [
        ("KAFKA_STORAGE_ERROR", {"version": 5}, {"version": 6}),
        ("FENCED_LEADER_EPOCH", {}, {"traits": ("leader epoch",)}),
    ],
)
def test_a_client_gets_only_the_errors_that_its_request_allows(error, without, given):
    assert error not in errors(trials(request("Fetch t", **without)), "fail")
    assert error in errors(trials(request("Fetch t", **given)), "fail")


def test_a_partial_failure_counts_only_requests_with_several_partitions():
    batch = request("Produce t", traits=("several partitions",))
    assert aims(trials("Produce t", batch), "fail-part") == [("Produce", "t", 1)]


def test_a_role_moves_also_for_reads_but_only_if_there_is_another_broker():
    block = "ListOffsets t", "OffsetFetch t"
    assert {"move-leader", "move-coordinator"} <= {x.name for x in trials(*block)}
    assert not {"move-leader", "move-coordinator"} & {x.name for x in trials(*block, nodes=1)}


def test_each_of_several_leases_also_expires_alone():
    found = trials("Txn a", earlier=["LeaseGrant"] * 2)
    leases = [
        (x.name, x.command.options.get("lease")) for x in found if "ase" in sentence(x.command)
    ]
    assert leases == [
        ("expire-lease", None), ("expire-lease", 1), ("expire-lease", 2), ("pause", 1), ("pause", 2),
    ]  # fmt: skip


@pytest.mark.parametrize(("silence_s", "quiet_ms"), [(0.1, None), (1.9, 4_000), (60, 10_000)])
def test_the_wait_for_other_clients_grows_with_the_silences_of_the_program(silence_s, quiet_ms):
    run = Observed([request("LeaseGrant")], [request("Range a")], (0, silence_s))
    (pause,) = (x for x in plan_for(run, run).trials if x.name == "pause")
    assert pause.command.options.get("quiet_ms") == quiet_ms


def test_a_name_in_without_also_leaves_out_the_faults_that_are_part_of_it():
    found = trials("Put a", earlier=["LeaseGrant"], without=["fail-after", "expire-lease"])
    assert [x.name for x in found] == ["fail", "reset", "disconnect", "twice", "kill", "lose-reply"]


def test_the_manual_has_every_fault_and_error_of_the_tables():
    page = (ROOT / "docs/reference/exploration.md").read_text("utf-8")
    assert {*re.findall(r"^\| `([a-z-]+)`(?: \(slow\))? \|", page, re.M)} >= {*FAULTS}
    used = {row.options.get("error", "") for table in OUTCOMES.values() for row in table}
    assert [error for error in used if error not in page] == []


def test_a_produce_that_waits_for_no_replica_cannot_time_out():
    assert not lines(trials(request("Produce t", access="early write")), "fail-after")


def test_the_leaders_of_a_generated_topic_die_at_the_end():
    assert "node kill leaders --for 100ms" in lines(
        trials("Produce a", first=["Produce b"]), "kill"
    )


def test_a_request_that_needs_no_quorum_gets_no_error():
    found = trials(request("Range a", access="local"))
    assert not lines(found, "fail")
    assert lines(found, "stale-read")
    assert not lines(trials(request("Range a", access="local", traits=("revision",))), "stale-read")


def test_no_watch_is_held_back_behind_a_request_that_may_wait_for_it():
    assert not aims(trials(request("Lock a", access="write"), earlier=["Watch b"]), "compact")


def test_the_leader_of_a_deleted_topic_is_not_killed_at_the_end():
    deletion = request("DeleteTopics", ranges=((b"a", b"a\0"), (b"b", b"b\0")))
    assert not [x for x in trials("Produce b", deletion) if x.command.verb.name == "kill"]


def test_every_kind_meets_a_fault_before_its_repetitions_do():
    found = trials("Put a", "Put a", "Put b")
    assert aims(found, "fail") == [("Put", "a", 1), ("Put", "b", 1), ("Put", "a", 2)]


@pytest.mark.parametrize(
    ("first", "second", "subject"),
    [
        (f"orders/{uuid.UUID(int=1 << 127)}", f"orders/{uuid.UUID(int=1 << 125)}", "orders/"),
        ("jobs/abc/state", "jobs/xyz/state", "jobs/"),
        ("events/1799427000", "events/1799427000", "events/"),
        ("a/b c", "a/b c", "a/"),
        ("apple", "pear", None),
        ("v1/config", "v1/config", "v1/config"),
    ],
)
def test_the_subject_is_the_part_of_the_key_that_recurs(first, second, subject):
    found = trials(f"Put {second}", first=[f"Put {first}"])
    assert aims(found, "fail") == [("Put", subject, 1)]
    assert found[0].is_needed


def test_writes_to_different_keys_are_no_loop():
    keys = "name street city zip country balance phone mail plan language currency".split()  # noqa: SIM905
    found = plan(*(f"Put {key}" for key in keys))
    for name in ("fail-after", "kill", "lose-reply"):
        assert [key for _, key, _ in aims(found.trials, name)] == keys
    assert not found.folded


def test_a_loop_over_numbered_keys_gets_all_quick_faults_and_counts_the_slow_ones_that_it_lacks():
    found = plan(*(f"Put users/{n}/x" for n in range(500)))
    assert len(aims(found.trials, "fail")) == 500
    assert [key for _, key, _ in aims(found.trials, "kill")] == [
        f"users/{n}/x" for n in (0, 1, 499)
    ]
    assert found.folded == {"Put users/N/x": 497 + 499}
    assert "kill" in [x.name for x in found.trials[:30]]


@pytest.mark.parametrize("other", ["18273645", "99273645"])
def test_keys_that_share_only_an_id_are_different_kinds(other):
    def block(tenant):
        return [f"Put tenant-{tenant}/{name}" for name in ("stock", "order", "pay", "mail")]

    found = plan(*block("18273645"), first=block(other))
    assert (len(aims(found.trials, "lose-reply")), found.folded) == (4, {})


def test_a_write_of_only_the_first_run_gets_its_faults_too():
    assert len(aims(trials("Put a", first=["Put a", "Put b"]), "fail")) == 2


def test_a_failover_has_its_real_length_only_at_the_first_repetition():
    kills = [x.command.options for x in trials(*["Put a"] * 5) if x.name == "kill"]
    assert [(x["nth"], "brief" in x) for x in kills] == [(1, False), (2, True), (5, True)]


def test_polls_are_folded_unless_they_get_records():
    found = plan(*["Fetch t"] * 4, request("Fetch t", outcome=WITH_RECORDS), "Fetch t")
    for name in ("reset", "kill"):
        assert [nth for *_, nth in aims(found.trials, name)] == [1, 5, 2]
    assert list(found.folded) == ["Fetch t"]


def test_the_count_includes_a_range_that_covers_the_key():
    wide = request("Range", ranges=((b"menu/", b"menu0"),))
    assert ("Range", "menu/soup", 2) in aims(trials(wide, "Range menu/soup"), "fail")


def test_a_request_of_only_one_run_is_tried_but_not_needed():
    found = trials("Put a", "Range a", first=["Put a", "Txn a"])
    assert {x.command.options["requests"] for x in found if not x.is_needed} == {"Range", "Txn"}


@pytest.mark.parametrize("outcome", ["TOPIC_ALREADY_EXISTS", "no reply", UNANSWERED])
def test_a_request_without_a_successful_reply_cannot_lose_it(outcome):
    found = trials(request("Produce t", outcome=outcome))
    assert {x.command.verb.word for x in found} == {"fail", "before", "kill"}


@pytest.mark.parametrize(
    ("earlier", "block", "events"),
    [
        ([], "Put a", set()),
        (["LeaseGrant"], "Put a", {"expire-lease"}),
        (["LeaseGrant", "LeaseRevoke"], "Put a", set()),
        (["Authenticate"], "Range a", {"expire-token"}),
        (["Watch a"], "Put a", {"compact"}),
        (["SyncGroup"], "Fetch t", {"rebalance", "evict"}),
        (["SyncGroup", "LeaveGroup"], "Produce t", set()),
        (["AddPartitionsToTxn t"], "Produce t", {"expire-transaction"}),
        (["AddPartitionsToTxn t", "EndTxn"], "Produce t", set()),
        ([], request("Produce t", access="early write"), {"isolate"}),
    ],
)
def test_only_the_events_that_concern_the_program_are_tried(earlier, block, events):
    found = {x.command.options.get("event") for x in trials(block, earlier=earlier, nodes=1)}
    assert found - {None} == {"kill", "reset", *events}


def test_a_lease_expires_at_the_end_only_if_the_program_keeps_it_alive():
    at_end = "client expire-lease all"
    assert at_end not in lines(trials("LeaseGrant", "Put a"), "expire-lease")
    assert at_end in lines(trials("LeaseGrant", "LeaseKeepAlive"), "expire-lease")


def test_after_a_gap_in_the_record_every_event_of_the_api_is_tried():
    run = Observed(None, [request("Put a")])
    found = {x.command.options.get("event") for x in plan_for(run, run).trials}
    assert found == {None, "kill", "reset", "expire-lease", "expire-token", "compact"}


def test_the_sentence_counts_as_the_command_does_and_says_so():
    trial = Trial("", parse_fault("client fail all Put --key item1 --nth 2"))
    observed = Observed([], [request("Put item10"), request("Put item1", fault=3)])
    text = failure(Attempt(trial, observed=observed, fault=3, effect=Effect.STRUCK))
    assert text.startswith("fails if the second Put on a key that begins with `item1` is")


def test_a_block_with_only_housekeeping_has_no_trial():
    assert trials("ApiVersions", "Metadata t", earlier=["SyncGroup"]) == []


@pytest.mark.parametrize("api", REQUESTS)
def test_every_trial_is_a_valid_command_that_can_be_read_back(api):
    earlier = ["LeaseGrant", "Watch a", "Authenticate"] if api == "etcd" else ["SyncGroup"]
    traits = "several partitions", "leader epoch", "transactional id", "stable offsets"
    block = [
        request(x, access=y, version=9, traits=traits)
        for x in REQUESTS[api]
        for y in ("read", "write")
    ]
    for trial in trials(*block, earlier=earlier):
        assert parse_fault(str(trial.command)) == trial.command
        given = trial.command.options
        if api == "kafka" and "error" in given:
            fitting_error(given["requests"], given["error"])


@pytest.mark.parametrize(
    ("line", "words", "call"),
    [
        (
            "client fail-after all Txn --error ErrTimeout --key balance --nth 2",
            "the second Txn on `balance` is applied and then answered with a timeout",
            'cluster.client.fail_after("all", "Txn", error="ErrTimeout", key="balance", nth=2)',
        ),
        (
            "client lose-reply all Produce --reset 0 --topic a.0 --nth 12",
            "Produce on `a.0` number 12 is applied, and its connection breaks before the reply",
            'cluster.client.lose_reply("all", "Produce", topic="a.0", nth=12, reset=0)',
        ),
        (
            "client before all EndTxn expire-transaction --nth 1",
            "the transaction expires just before the first EndTxn",
            'cluster.client.before("all", "EndTxn", "expire-transaction", nth=1)',
        ),
        (
            "client fail-after all Put --times 2 --nth 1",
            "the first Put is applied and then answered with a timeout, and so is the next one",
            'cluster.client.fail_after("all", "Put", times=2, nth=1)',
        ),
        (
            "client before all Produce kill --nth 2 --brief",
            "its server dies briefly just before the second Produce",
            'cluster.client.before("all", "Produce", "kill", nth=2, brief=True)',
        ),
        (
            "node kill leader --for 100ms",
            "the leader dies at the end of the block",
            'cluster.node.kill("leader", seconds=0.1)',
        ),
    ],
)
def test_a_fault_is_told_in_words_and_in_python(line, words, call):
    assert (sentence(parse_fault(line)), python_line(parse_fault(line))) == (words, call)


def test_the_table_marks_the_request_that_was_hit_among_its_neighbours():
    requests = [request(f"Put {n}", outcome="ok", fault=7 * (n == 50)) for n in range(100)]
    table = around([*requests, request("Metadata")], 7)
    assert [(x[0], x.split()[-2]) for x in table[3:6]] == [(" ", "49"), (">", "50"), (" ", "51")]
    assert len(table) == 11


def test_the_table_has_the_retry_however_many_requests_come_before_it():
    others = [request(f"Range {n}") for n in range(30)]
    table = around([request("Put a", fault=7), *others, request("Put a"), *others], 7)
    assert [x.split()[-3:-1] for x in table if "Put" in x] == [["Put", "a"]] * 2
    assert table[-2].strip() == "…"
