"""Which faults `explore` chooses for the requests of a block, and how it tells them."""

import uuid

import pytest

from cluster.common.files.requests import UNANSWERED, Request
from cluster.emulator.faults.apis import REQUESTS, fitting_error
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.explore.plan import Observed, trials_for
from cluster.testing.explore.wording import around, as_it_struck, python_line, sentence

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


def trials(*block, earlier=(), first=None):
    def requests(texts):
        return [request(x) if isinstance(x, str) else x for x in texts]

    runs = (Observed(requests(earlier), requests(x)) for x in (first or block, block))
    return trials_for(*runs)[0]


def lines(found, name):
    return [str(x.command) for x in found if x.name == name]


def aims(found, name):
    options = (x.command.options for x in found if x.name == name)
    return [
        (x["requests"], x.get("key") or x.get("topic"), x["nth"]) for x in options if x.get("nth")
    ]


def test_a_write_gets_every_fault_and_a_read_is_never_applied_and_failed():
    found = trials("Range balance", "Txn balance")
    assert [(x.name, x.command.options["requests"]) for x in found] == [
        ("fail", "Range"), ("fail", "Txn"), ("fail-after", "Txn"), ("reset", "Range"), ("reset", "Txn"),
        ("lose-reply", "Range"), ("lose-reply", "Txn"), ("kill", "Range"), ("kill", "Txn"),
    ]  # fmt: skip
    assert all(x.is_needed for x in found)


@pytest.mark.parametrize(
    ("deadline_s", "silences_ms"), [(0, [5000]), (2, [5000]), (5, [6000]), (30, [])]
)
def test_a_lost_reply_is_silent_until_the_deadline_has_passed(deadline_s, silences_ms):
    found = trials(request("Put a", deadline_s=deadline_s))
    assert [x.command.options["reset_ms"] for x in found if x.name == "lose-reply"] == silences_ms


def test_an_empty_range_has_no_subject_and_a_request_without_faults_is_noted():
    run = Observed([], [request("Range", ranges=((b"a", b"a"),)), request("MemberPromote")])
    found, notes = trials_for(run, run)
    assert (aims(found, "fail"), notes) == (
        [("Range", None, 1)],
        ["no fault can name MemberPromote"],
    )


def test_a_produce_that_waits_for_no_replica_cannot_time_out():
    assert not lines(trials(request("Produce t", access="early write")), "fail-after")


def test_the_leaders_of_a_generated_topic_die_at_the_end():
    assert "node kill leaders --for 100ms" in lines(
        trials("Produce a", first=["Produce b"]), "kill"
    )


def test_a_request_that_needs_no_quorum_gets_no_error():
    assert not lines(trials(request("Range a", access="local")), "fail")


def test_every_kind_meets_every_fault_before_any_repetition():
    found = trials("Put a", "Put a", "Put b")
    needed = [x.is_needed for x in found]
    assert needed == sorted(needed, reverse=True)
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


def test_a_loop_over_keys_is_one_kind_and_is_folded():
    found = trials(*(f"Put users/{n}" for n in range(500)))
    assert aims(found, "fail") == [("Put", "users/", n) for n in (1, 2, 500)]


def test_a_short_loop_is_folded_only_for_slow_faults():
    found = trials(*["Put a"] * 5)
    assert [nth for *_, nth in aims(found, "fail")] == [1, 2, 3, 4, 5]
    assert [nth for *_, nth in aims(found, "kill")] == [1, 2, 5]


def test_the_count_includes_a_range_that_covers_the_key():
    wide = request("Range", ranges=((b"menu/", b"menu0"),))
    assert ("Range", "menu/soup", 2) in aims(trials(wide, "Range menu/soup"), "fail")


def test_a_request_of_only_one_run_is_tried_but_not_needed():
    found = trials("Put a", "Range a", first=["Put a", "Txn a"])
    assert {x.command.options["requests"] for x in found if not x.is_needed} == {"Range", "Txn"}


@pytest.mark.parametrize("outcome", ["TOPIC_ALREADY_EXISTS", "no reply", UNANSWERED])
def test_a_request_without_a_successful_reply_cannot_lose_it(outcome):
    found = trials(request("Produce t", outcome=outcome))
    assert {x.name for x in found} == {"fail", "kill"}


@pytest.mark.parametrize(
    ("earlier", "block", "events"),
    [
        ([], "Put a", set()),
        (["LeaseGrant"], "Put a", {"expire-lease"}),
        (["LeaseGrant", "LeaseRevoke"], "Put a", set()),
        (["Authenticate"], "Range a", {"expire-token"}),
        (["Watch a"], "Put a", {"compact"}),
        (["SyncGroup"], "Fetch t", {"rebalance"}),
        (["SyncGroup", "LeaveGroup"], "Produce t", set()),
        (["AddPartitionsToTxn t"], "Produce t", {"expire-transaction"}),
        (["AddPartitionsToTxn t", "EndTxn"], "Produce t", set()),
        ([], request("Produce t", access="early write"), {"isolate"}),
    ],
)
def test_only_the_events_that_concern_the_program_are_tried(earlier, block, events):
    found = {x.command.options.get("event") for x in trials(block, earlier=earlier)}
    assert found - {None} == {"kill", *events}


def test_a_lease_expires_at_the_end_only_if_the_program_keeps_it_alive():
    at_end = "client expire-lease all"
    assert at_end not in lines(trials("LeaseGrant", "Put a"), "expire-lease")
    assert at_end in lines(trials("LeaseGrant", "LeaseKeepAlive"), "expire-lease")


def test_after_a_gap_in_the_record_every_event_of_the_api_is_tried():
    run = Observed.after_a_gap([request("Put a")])
    found = {x.command.options.get("event") for x in trials_for(run, run)[0]}
    assert found == {None, "kill", "expire-lease", "expire-token", "compact"}


def test_the_sentence_counts_only_the_key_that_was_hit():
    command = parse_fault("client fail all Put --key item1 --nth 2")
    requests = [request("Put item10"), request("Put item1", fault=3)]
    assert sentence(as_it_struck(command, requests, 3)).startswith("the first Put on `item1`")


def test_a_block_with_only_housekeeping_has_no_trial():
    assert trials("ApiVersions", "Metadata t", earlier=["SyncGroup"]) == []


@pytest.mark.parametrize("api", REQUESTS)
def test_every_trial_is_a_valid_command_that_can_be_read_back(api):
    earlier = ["LeaseGrant", "Watch a", "Authenticate"] if api == "etcd" else ["SyncGroup"]
    block = [request(x, access=y) for x in REQUESTS[api] for y in ("read", "write")]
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
