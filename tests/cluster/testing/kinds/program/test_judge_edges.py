"""Histories and reports at the border between pass and fail, where one comparison decides."""

import pytest

from cluster.emulator.status.guests import GuestReport, Mistake, StatusChange
from cluster.external.maelstrom.services import Services
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.script import Scenario, Traffic
from cluster.testing.kinds.program.judges import check_leaders, check_protocol
from tests.cluster.testing.kinds.program.in_memory import answered_by, judged
from tests.support.histories import READ, RU, listed, op, poll, send, together, told

EVIDENCE = Evidence(Scenario("", workload=Traffic(kind="echo")), 1)


@pytest.mark.parametrize(
    ("model", "without", "with_it"), [("eventual-set", [5], [5, 3]), ("eventual-counter", 5, 8)]
)
def test_a_final_read_that_misses_an_open_add_is_unknown(model, without, with_it):
    adds = [op("add", 5, span=(0, 1)), op("add", 3, span=(2, 10))]
    for value, verdict in ((without, "unknown"), (with_it, "pass")):
        assert told(model, [*adds, op("read", "final", value, span=(3, 4))]) == verdict


@pytest.mark.parametrize(
    ("expected", "operations"),
    [
        ("invented", [poll(6, "c6"), send("c", 6)]),
        ("commit-ahead", [op("commit_offsets", {"k": 5}, end="fail"), listed(5)]),
        ("nonmonotonic-poll", [poll(0, "a2", "a2", "b5")]),
    ],
    ids=["polled before it was sent", "a refused commit", "one record twice"],
)
def test_a_log_fails_by_a_narrow_margin(expected, operations):
    assert told("kafka", [*READ, *operations]) == expected


def test_a_read_after_a_write_does_not_show_what_the_write_replaced():
    assert told("rw-register", together("wx1 rx2 wy1", "wx2 ry1 wy2"), RU) == "pass"


def test_a_compare_and_set_that_finds_another_value_counts_as_served():
    services = Services()
    text, options = answered_by(
        lambda body: services.answer("lin-kv", "n0", body), "lin-kv", 200, availability=1.0
    )
    verdict, findings = judged(text, options)
    assert findings["availability"].facts["by_f"]["cas"]["fail"] > 0
    assert verdict == "pass"


@pytest.mark.parametrize(("kind", "verdict"), [("output", "fail"), ("crash", "pass")])
def test_every_mistake_but_a_crash_breaks_the_protocol(kind, verdict):
    report = GuestReport(mistakes=(Mistake(1, 0, kind, "n1 did it"),))
    assert check_protocol(EVIDENCE, report).verdict == verdict


def test_followers_and_candidates_may_share_the_term_of_a_leader():
    roles = enumerate(("candidate", "leader", "follower"), 1)
    report = GuestReport(statuses=tuple(StatusChange(node, 0, role, 1) for node, role in roles))
    assert [one.verdict for one in check_leaders(EVIDENCE, report)] == ["pass"]
