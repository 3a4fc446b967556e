"""Many requests in flight: a reply costs the same, and the clock passes from each request to the next."""

import sys

import pytest

from node.wire.client import Status
from tests.cluster.client_script import MS, SECOND, opened


def in_flight(count):
    s = opened(request_operations=1, requests_in_flight=count)
    for _ in range(count):
        s.put()
    return s, s.poll()


def lines_of_a_reply(count):
    """Count the lines of the client for one answer, and for the write that follows it."""
    (s, sent), lines = in_flight(count), []

    def trace(frame, event, _argument):
        lines.append(event)
        return trace if "/cluster/client/" in frame.f_code.co_filename else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        s.ok(sent[0])
        s.put()
        s.poll_one()
        s.core.next_deadline()
    finally:
        sys.settrace(before)
    return lines.count("line")


def test_a_reply_costs_the_same_however_many_requests_are_in_flight():
    assert lines_of_a_reply(512) == lines_of_a_reply(8) > 0


@pytest.mark.parametrize("fate", ["answered", "refused", "unreachable", "expired"])
def test_the_clock_of_a_request_starts_with_the_last_answer_before_it(fate):
    s = opened(request_operations=1, request_timeout_ns=250 * MS)
    for timeout in (5 * SECOND, 300 * MS if fate == "expired" else 5 * SECOND, 5 * SECOND):
        s.put(timeout_ns=timeout)
    first, second, third = s.poll()
    s.now += 200 * MS
    s.ok(first)
    s.now += 110 * MS
    if fate == "answered":
        s.ok(second)
    elif fate == "refused":
        s.refuse(second, Status.BAD_REQUEST)
    elif fate == "unreachable":
        s.refuse(second, Status.UNREACHABLE)
    s.poll()
    s.now += 100 * MS
    s.poll()
    _, flight = s.core._shared.requests[third.request.request_id]
    assert not flight.silences, "it has been the next one due for less than 250 of its 410 ms"
