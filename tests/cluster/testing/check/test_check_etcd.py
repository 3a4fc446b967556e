"""The judges of watches and locks: each law fails once."""

import pytest

from cluster.testing.check.data_types.lock import check_locks
from cluster.testing.check.data_types.watch import check_watches
from cluster.testing.check.history import History, HistoryError, Operation, Status

WRITES = [("write", (("a", 1), ("b", 1)), None, 1), ("write", (("a", 2), ("b", None)), None, 2)]
A1, B1, A2, B2 = EVENTS = (1, "a", 1, None), (1, "b", 1, None), (2, "a", 2, 1), (2, "b", None, 1)


def history(*rows):
    return History([
        Operation(n, n, f, 0, argument, 2 * n, result, 2 * n + 1, status=Status.OK, position=position)
        for n, (f, argument, result, position) in enumerate(rows)
    ])  # fmt: skip


def read(*events, first=1, last=2, key=None):
    return "read", (first, key), (last, events), None


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([read(A1, B1, last=1), read(A2, B2, first=2), read(B1, B2, key="b")], "pass: 6 events"),
        ([read(last=0)], "unknown"),
        ([read(A2, B2, A1, B1)], "fail: out of order"),
        ([read(A1, *EVENTS)], "fail: an event came twice"),
        ([read(A2, B2)], "fail: missing: key 'a' at revision 1"),
        ([read(A1, last=1)], "fail: missing: key 'b' at revision 1"),
        ([read(A1, B1)], "fail: missing: key 'a' at revision 2"),
        ([read(A1, B1, A2)], "fail: missing: key 'b' at revision 2"),
        ([read(*EVENTS, first=2)], "fail: not asked for"),
        ([read(*EVENTS, key="a")], "fail: not asked for: key 'b'"),
        ([read(A1, B1, (2, "a", 2, None), B2)], "fail: before revision 2"),
        ([read(*EVENTS, (3, "a", 9, 2), last=3)], "fail: nobody wrote 9"),
        ([read(*EVENTS, (3, "a", 2, 2), last=3)], "fail: one write has the revisions 2 and 3"),
        ([("write", (("a", 3),), None, 2)], "fail: the revision stayed at 2"),
        ([("write", (("a", 3),), None, 1)], "fail: the revision fell from 2 to 1"),
    ],
)
def test_watches(rows, words):
    finding = check_watches(history(*WRITES, *rows))
    assert f"{finding.verdict}: {finding.reason}".startswith(words)


@pytest.mark.parametrize(
    ("f", "told", "verdict", "late"),
    [("write", (6, 2), "pass", 0), ("write", (4, 2), "fail", 0), ("write", (6, 1), "fail", 0), ("unfenced", (4, 1), "pass", 1)],
)  # fmt: skip
def test_locks(f, told, verdict, late):
    finding = check_locks(
        history(("unfenced", (5, 1), None, 7), ("write", (5, 1), None, 8), (f, told, None, 9))
    )
    assert (finding.verdict, finding.facts["late_unfenced"]) == (verdict, late)


@pytest.mark.parametrize("check", [check_watches, check_locks])
def test_the_history_of_another_model_is_an_error(check):
    with pytest.raises(HistoryError, match="not an operation of the model"):
        check(history(("write", 7, 7, 1)))
