"""When a service has had its chance to act."""

import math

import pytest

from cluster.common.files.requests import LOST, WITH_RECORDS, Request
from cluster.testing.chaos.evidence.copies import CopyRecord, IncarnationRecord
from cluster.testing.service.rest import ServiceState, rest_time

CRASHED = IncarnationRecord(1, 0.0, 2.0, has_failed=True)
RESTARTED = IncarnationRecord(2, 3.0)


def request(at_s, title="Range a", outcome="ok", **fields):
    method, _, key = title.partition(" ")
    access = "write" if method in ("Put", "OffsetCommit") else "read"
    fields = {"ended_s": at_s, "copy": 1, "outcome": outcome} | fields
    return Request(1, 50_000, method, at_s, ((key.encode(), b""),), access, **fields)


def rest(*requests, incarnations=None, others=(), **fields):
    copies = [CopyRecord(1, [], incarnations or [IncarnationRecord(1, 0.0)]), *others]
    usual = {"faults_over_s": 0.0, "pauses": frozenset(), "leases_gone_s": {}, "reached_s": 2.0}
    return rest_time(ServiceState(copies, requests, calm_s=1.0, **usual | fields))


def test_an_idle_loop_is_no_news_even_while_its_next_poll_is_open():
    polls = [request(at_s, "Fetch a") for at_s in range(1, 9)]
    assert rest(*polls, request(9, "Fetch a", "no reply", ended_s=None)) == 2


def test_a_loop_that_writes_with_ever_new_ids_keeps_the_service_only_for_a_while():
    assert (
        rest(*(request(n, f"Put locks/{n * 77_777_777:x}") for n in range(4, 50)), reached_s=5) == 8
    )


def test_further_records_and_commits_are_news():
    first = request(1, "Fetch a", WITH_RECORDS), request(1.5, "OffsetCommit a")
    assert rest(*first, request(2.2, "Fetch a", WITH_RECORDS), request(3, "OffsetCommit a")) == 4


def test_a_copy_that_has_made_no_request_yet_is_awaited_for_ten_seconds():
    late = CopyRecord(2, [], [IncarnationRecord(2, 0.0)])
    assert rest(request(1), others=[late]) == 11
    assert rest(request(1), request(4, copy=2), others=[late]) == 5


def test_a_crashed_copy_must_start_again_and_gets_twice_its_first_start():
    assert rest(request(1), incarnations=[CRASHED]) == math.inf
    assert rest(request(1), incarnations=[CRASHED, RESTARTED]) == 3 + (2 * 1 + 1) + 1
    assert rest(request(1), request(3.5), incarnations=[CRASHED, RESTARTED]) == 4.5


def test_a_copy_that_exits_by_itself_is_awaited_only_after_a_fault():
    exited = [IncarnationRecord(1, 0.0, 2.0)]
    assert rest(request(1), incarnations=exited) == 2
    assert rest(request(1, fault=7), incarnations=exited) == math.inf


def test_the_lease_of_a_crashed_copy_must_be_gone():
    assert (
        rest(request(1), request(4), incarnations=[CRASHED, RESTARTED], leases_gone_s={1: 9}) == 10
    )


def test_the_retry_after_an_error_is_awaited_and_the_librarys_polls_are_none():
    failed = request(1, "OffsetCommit a", "NOT_COORDINATOR", fault=7), request(1.1, "Heartbeat")
    assert rest(*failed) == 1 + 6 + 1
    assert rest(*failed, request(4, "OffsetCommit a")) == 5


@pytest.mark.parametrize(("abandoned_s", "rest_s"), [(None, math.inf), (30, 37)])
def test_a_copy_that_waits_for_a_lost_reply_is_not_at_rest(abandoned_s, rest_s):
    assert rest(request(1, "Put a", LOST, fault=7, abandoned_s=abandoned_s)) == rest_s


def test_a_paused_copy_acts_after_its_pause():
    paused = {"pauses": frozenset({7}), "faults_over_s": 5}
    assert rest(request(1, fault=7), **paused) == 5 + 6 + 1
    assert rest(request(1, fault=7), request(7, "Put a"), **paused) == 8


def test_a_member_that_waits_for_its_group_is_not_at_rest():
    assert rest(request(1, "JoinGroup", "no reply", ended_s=None)) == math.inf


def test_a_copy_that_has_crashed_twice_must_outlast_its_last_start():
    incarnations = [
        CRASHED,
        IncarnationRecord(2, 3.0, 6.0, has_failed=True),
        IncarnationRecord(3, 7.0),
    ]
    assert rest(request(1), request(3.5), request(7.5), incarnations=incarnations) == 7 + 2 * 4 + 1
