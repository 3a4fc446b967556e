"""`check --html` explains every failure: which operations, when, on which node, and near which fault."""

import html
import json
import re

import pytest

from cluster.common.html.axis import Axis
from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import FORBIDDEN
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.judge import JUDGES, Rules, judge
from cluster.testing.check.report.explanations import explain
from cluster.testing.check.report.meanings import meaning_of
from cluster.testing.check.report.page import history_page
from cluster.testing.check.report.setting import FaultSpan, Setting
from dashboard.cli.main import main
from tests.support.histories import SER, finding, history_of, op
from tests.support.paths import ROOT

FINAL = "final"
STALE = [("write", 1, 1), ("write", 2, 2), ("read", None, 1)]
SKEW = [
    ("txn", [["r", "x", None], ["append", "y", 1]], [["r", "x", []], ["append", "y", 1]]),
    ("txn", [["r", "y", None], ["append", "x", 2]], [["r", "y", []], ["append", "x", 2]]),
]
PUT = ("write", [["k", "a"]], None, {"position": 1})
ON_K = {"key": "k"}
CASES = [
    ("register", "stale", STALE),
    ("cas", "lost-update", [("write", 1, 1), ("cas", [1, 2], None, {"lasts": 3}), ("cas", [1, 3], None)]),
    ("cas", "unwritten", [("write", 1, 1), ("read", None, 7)]),
    ("kv-append", "stale", [("append", "a", "a"), ("get", None, "")]),
    ("set", "lost", [("add", 1, 1), ("read", None, [])]),
    ("set", "unexpected", [("add", 1, 1), ("read", None, [1, 9])]),
    ("set", "duplicate", [("add", 1, 1), ("read", None, [1, 1])]),
    ("set", "stale", [("add", 1, 1), ("read", None, []), ("read", None, [1])]),
    ("queue", "lost", [("enqueue", 1, 1), ("drain", None, [])]),
    ("queue", "duplicate", [("enqueue", 1, 1), ("dequeue", None, 1), ("dequeue", None, 1)]),
    ("queue", "unexpected", [("enqueue", 1, 1), ("drain", None, [1, 2])]),
    ("counter", "out-of-bounds", [("add", 2, 2), ("read", None, 1)]),
    ("counter", "not-linearizable", [("add", 2, 2, {"lasts": 3}), ("read", None, 1)]),
    ("bank", "wrong-total", [("read", None, [5, 5]), ("transfer", [0, 1, 2], None), ("read", None, [3, 5])]),
    ("bank", "negative-balance", [("read", None, [5, 5]), ("read", None, [-1, 11])]),
    ("watch", "missing-event", [PUT, ("read", [1, None], [1, []])]),
    ("watch", "unwritten", [PUT, ("read", [1, None], [2, [[1, "k", "a", None], [2, "k", "b", "a"]]])]),
    ("lock", "two-holders", [("write", [2, 1], None, {"position": 1}), ("write", [1, 2], None, {"position": 2})]),
    ("lock", "stale", [("write", [1, 1], None, {"position": 1}), ("read", None, 0)]),
    ("log", "lost", [("append", 5, [0, 0], {"key": 1}), ("read", None, [], {"key": 0})]),
    ("log", "duplicate", [("append", 5, [0, 0], {"key": 1}), ("read", None, [[0, 0, 1, 1, 5], [0, 1, 1, 1, 5]], {"key": 0})]),
    ("list-append", "G2", SKEW),
    ("rw-register", "unwritten", [("txn", [["w", "x", 1]], None), ("txn", [["r", "x", None]], [["r", "x", 5]])]),
    ("eventual-set", "lost", [("add", 1, 1), ("read", FINAL, [])]),
    ("eventual-set", "invented", [("add", 1, 1), ("read", FINAL, [1, 2])]),
    ("eventual-counter", "wrong-sum", [("add", 2, 2), ("read", FINAL, 0)]),
    ("kafka", "inconsistent-offsets", [("send", 1, 0, ON_K), ("send", 2, 0, ON_K)]),
    ("echo", "wrong-echo", [("echo", "a", "a"), ("echo", "b", "a")]),
    ("unique-ids", "duplicate", [("generate", None, 1), ("generate", None, 1)]),
    ("mutex", "double-grant", [("acquire", [1, 60], True, ON_K), ("acquire", [2, 60], True, ON_K)]),
    ("mutex", "old-token", [("acquire", [1, 0.1], 7, ON_K), ("acquire", [2, 0.1], 5, ON_K)]),
    ("at-least-once", "lost", [("enqueue", 1, 1), ("drain", FINAL, [])]),
]  # fmt: skip


def write_history(path, operations, *, timed=True):
    """Operation n goes to node n, from second n + 1 for half a second. A fault comes at 1.75 s."""
    events = [{"process": "nemesis", "type": "info", "f": "kill", "value": "<n0>", "time": 1.75}]
    for n, (f, argument, result, *rest) in enumerate(operations):
        extra = dict(*rest)
        ended, position = n + 1 + extra.pop("lasts", 0.5), extra.pop("position", None)
        same = {"process": f"c{n}@n{n}", "f": f, **extra}
        answer = {"value": argument if result is None else result}
        answer |= {"position": position} if position else {}
        events.append({**same, "type": "invoke", "value": argument, "time": n + 1})
        events.append({**same, "type": "ok", **answer, "time": ended})
    events.sort(key=lambda event: event["time"])
    for event in events:
        seconds = event.pop("time")
        event.update({"time": int(seconds * 1e9)} if timed else {})
    path.write_text("".join(json.dumps(event) + "\n" for event in events))


def drawn(tmp_path, model, operations, **how):
    history, page = tmp_path / "history.jsonl", tmp_path / "why.html"
    write_history(history, operations, **how)
    assert main(["check", str(history), "--model", model, "--html", str(page)]) == 1
    return page.read_text()


def cells(page, column):
    return [html.unescape(x) for x in re.findall(rf'<td class="is-{column}">([^<]*)<', page)]


def test_every_model_has_a_case():
    assert {model for model, _, _ in CASES} == set(JUDGES)


@pytest.mark.parametrize(
    ("model", "name", "operations"), CASES, ids=[f"{x[0]}-{x[1]}" for x in CASES]
)
def test_a_failure_is_shown_with_operation_time_node_and_fault(tmp_path, model, name, operations):
    page = drawn(tmp_path, model, operations)
    assert f"What went wrong: {name}" in page
    assert meaning_of(name)
    assert meaning_of(name) in html.unescape(page)
    rows = list(
        zip(*(cells(page, x) for x in ("when", "node", "operation", "faults")), strict=True)
    )
    assert rows
    for when, node, operation, faults in rows:
        number = int(node.removeprefix("n"))
        assert when.startswith(f"{number + 1}.000 to ")
        assert f"process c{number}@n{number}" in operation
        assert faults.endswith("kill '<n0>'")
    assert '<rect class="culprit"' in page
    assert "<n0>" not in page


def test_every_anomaly_that_a_check_names_has_a_meaning():
    sources = [
        *(ROOT / "cluster/testing/check").rglob("*.py"),
        *(ROOT / "cluster/testing/chaos").rglob("*.py"),
    ]
    pattern = re.compile(r'(?:\bAnomaly|\._tell)\(\s*"([\w-]+)"')
    names = {name for path in sources for name in pattern.findall(path.read_text())}
    names |= {one.name for classes in FORBIDDEN.values() for one in classes}
    assert len(names) > 30
    assert {name for name in names if not meaning_of(name)} == set()


def test_a_cycle_is_drawn_with_the_reason_of_each_dependency(tmp_path):
    page = drawn(tmp_path, "list-append", SKEW)
    assert "T0 → T1 (rw): list x was read without 2, which was appended" in page
    assert "T1 → T0 (rw): list y was read without 1, which was appended" in page
    assert page.count('<path class="edge"') == 2


def test_a_frequent_anomaly_does_not_hide_a_cycle_from_the_verdict():
    blind = [
        op("txn", [["append", n, 1], ["r", n, None]], [["append", n, 1], ["r", n, []]])
        for n in range(30)
    ]
    found = finding("list-append", [*blind, *(op(*one) for one in SKEW)], SER)
    assert found.reason == "not serializable: G2, internal"
    assert found.facts["anomalies"] == {"G2": 1, "internal": 30}
    assert "G2:" in found.lines[:4]


def test_a_history_without_times_shows_events_and_no_seconds(tmp_path):
    page = drawn(tmp_path, "set", [("add", 1, 1), ("read", None, [])], timed=False)
    assert cells(page, "when") == ["events 0 to 1", "events 3 to 4"]
    assert [x.split()[-3] for x in cells(page, "faults")] == ["before", "after"]
    assert not re.search(r"\d s\b", page.partition("</style>")[2])


@pytest.mark.parametrize(
    ("model", "kept", "gone"),
    [("set", [1], []), ("eventual-set", [1], []), ("eventual-counter", 1, 0)],
)
def test_a_loss_is_dated_by_the_reads_around_it_and_not_by_its_write(model, kept, gone):
    spans = [(0, 1), (3000, 3001), (5000, 5001), (9000, 9001)]
    steps = [("add", 1), ("read", None, kept), ("read", None, gone), ("read", FINAL, gone)]
    history = history_of(*(op(*x, by="c1", span=at) for x, at in zip(steps, spans, strict=True)))
    faults = [
        FaultSpan(at, at + 0.5, text, "") for at, text in ((1, "pause"), (4, "kill"), (7, "cut"))
    ]
    findings = judge(history, model, Rules(Budget())).findings
    (explanation,) = explain(findings, Setting(Axis(10), faults))
    assert dict(explanation.summary)["vanished"] == "1 within 3.000 to 5.001 s: during kill"


def test_a_fault_without_effect_is_not_named():
    faults = [FaultSpan(1, 2, "kill", ""), FaultSpan(3, 5, "cut", "", has_struck=False)]
    assert Setting(Axis(9), faults).near(4, 4) == "2.00 s after the end of kill"


def test_a_failure_without_operations_shows_its_evidence():
    failed = Finding("n2: log", Verdict.FAIL, "bad CRC", ["remedy: repair it"])
    assert "bad CRC\nremedy: repair it" in history_page("deck", History(), Judgement([failed]))


@pytest.mark.long(3)
def test_the_page_of_100_000_operations_and_50_000_losses_is_small():
    def numbered(n, f, argument, result, status):
        return Operation(
            n, f"c{n % 10}@n{n % 10}", f, None, argument, 2 * n, result, 2 * n + 1, 2 * n + 1, status,
            n * 10**6, n * 10**6 + 500,
        )  # fmt: skip

    ends = [Status.OK, Status.OK, Status.OK, Status.FAIL, Status.INFO, Status.OK, Status.FAIL]
    adds = [numbered(n, "add", n, n, ends[n % 7]) for n in range(100_000)]
    history = History([*adds, numbered(100_000, "read", FINAL, (), Status.OK)])
    page = history_page("big", history, judge(history, "eventual-set", Rules(Budget())))
    assert f"lost ({history.count(Status.OK) - 1:,} found)" in page
    assert len(page) < 1_000_000
