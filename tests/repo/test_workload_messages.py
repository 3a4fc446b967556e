"""Holds the messages in the manual against those that the workloads send and accept."""

import io
import json
import re
from itertools import count

import pytest

from cluster.external.maelstrom.services import DEFINITE, ErrorCode
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.chaos.workloads.messages import MALFORMED, outcome_of
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.recorder import HistoryRecorder
from tests.support.paths import ROOT

PAGE = (ROOT / "docs/reference/workload-messages.md").read_text("utf-8")


def exchanges_of(name):
    section = PAGE.split(f"\n## {name}\n")[1].split("\n## ")[0]
    return [tuple(map(json.loads, pair)) for pair in re.findall("→ (.*)\n← (.*)", section)]


def forms_of(requests):
    fields = {(x["type"], name, type(value)) for x in requests for name, value in x.items()}
    return fields | {(step[0], *map(type, step)) for x in requests for step in x.get("txn", ())}


@pytest.mark.parametrize("name", GUEST_WORKLOADS)
def test_a_workload_sends_the_requests_of_the_page_and_accepts_its_replies(name):
    exchanges, history, sent = exchanges_of(name), io.StringIO(), []
    options = Options(workload=name, nodes=("n0",))
    workload = GUEST_WORKLOADS[name](
        options, HistoryRecorder(history, count().__next__, options.model)
    )

    def answer(request):
        sent.append(request)
        shown, reply = next(pair for pair in exchanges if pair[0]["type"] == request["type"])
        if "txn" in request:  # a reply must repeat the steps of its own request
            assert outcome_of(workload._request(shown["txn"]), reply).error is None
            return request | {"type": "txn_ok"}
        return reply

    drive(workload.set_up(workload.clients[0]), answer)
    for _ in range(200):
        drive(workload.operate(workload.clients[0]), answer)
    assert forms_of(sent) == forms_of([request for request, _ in exchanges])
    assert '"ok"' in history.getvalue()
    assert MALFORMED not in history.getvalue()


def test_the_page_says_which_errors_promise_no_effect():
    rows = re.findall(r"^\| (\d+) \|.*\| (yes|no) \|$", PAGE, re.M)
    assert rows == [(str(code.value), "yes" if code in DEFINITE else "no") for code in ErrorCode]
