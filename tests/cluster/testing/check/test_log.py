"""The judge of logs names each promise that a history breaks."""

from dataclasses import replace

import pytest

from cluster.client.dlog.reader import Entry
from cluster.client.dlog.writer import Position
from cluster.client.types import DefiniteError
from cluster.testing.check.finding import Verdict
from cluster.testing.check.history import Status
from cluster.testing.check.log import LogHistory, Write, check_log
from node.dlog.records import Record


def read(values):
    return [Entry(0, n, 1, x.encode(), b"k", 0, (), 0) for n, x in enumerate(values) if x != " "]


A, B = (Write(1, Record(x, b"k"), Position(0, n)) for n, x in enumerate((b"a", b"b")))
IN_DOUBT = [
    Write(1, Record(x, b"k"), Position(0, n), "one", Status.INFO) for n, x in ((1, b"b"), (2, b"c"))
]
OTHER_KEY = replace(A, record=Record(b"a", b"j"))
GOOD = LogHistory([A, B, Write(1, Record(b"c", b"k"))], [read("a")], read("ab"))


@pytest.mark.parametrize(
    ("change", "promise"),
    [
        ({}, "log"),
        ({"final": read("abc")}, "log"),
        ({"final": read(" b"), "trimmed": {0: 1}}, "log"),
        ({"final": read(" b"), "compacted": True}, "log"),
        ({"final": read("a"), "compacted": True}, "nothing acknowledged is lost"),
        ({"reads": [read("abc")]}, "nothing acknowledged is lost"),
        ({"reads": [read("ac")]}, "one record per offset"),
        ({"final": read("abb")}, "each record at most once"),
        ({"writes": [A, replace(B, outcome=DefiniteError())]}, "each record at most once"),
        ({"reads": [read(" b")]}, "one order for all readers"),
        ({"reads": [read(" b")], "has_markers": True}, "one order for all readers"),
        ({"writes": [A, replace(B, fate=Status.FAIL)]}, "each record at most once"),
        ({"writes": [A, *IN_DOUBT], "final": read("a")}, "log"),
        ({"writes": [A, *IN_DOUBT]}, "a transaction is atomic"),
        (
            {"writes": [A, IN_DOUBT[0], replace(IN_DOUBT[1], outcome=None)]},
            "a transaction is atomic",
        ),
        (
            {
                "writes": [OTHER_KEY, B],
                "final": [Entry(0, 0, 1, b"a", b"j", 0, (), 0), *read(" b")],
                "reads": [read(" b")],
                "compacted": True,
            },
            "one order for all readers",
        ),
        ({"writes": [B, A]}, "one order for all readers"),
        ({"closed": {(0, 1, 0, 2), (0, 1, 0, 3)}}, "a closed epoch never changes"),
        ({"closed": {(0, 1, 0, 1)}}, "a closed epoch never changes"),
    ],
)
def test_the_verdict(change, promise):
    found = check_log(replace(GOOD, **change))
    assert (found.judge, found.verdict) == (promise, "pass" if promise == "log" else "fail")


def test_a_history_without_an_acknowledged_record_proves_nothing():
    assert check_log(LogHistory()).verdict is Verdict.UNKNOWN
