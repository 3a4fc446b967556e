"""Recorded histories: of a client's answers, and of the operations of a simulation."""

import io
from itertools import count

from cluster.client.types import DefiniteError, GetResult, IndefiniteError
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.sim.campaigns.history import history_of
from cluster.testing.sim.checks.oracle import Op
from node.kv.commands import OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome


def test_what_a_client_was_told_is_read_back_as_operations():
    stream = io.StringIO()
    ticks = count(100)
    recorder = HistoryRecorder(stream, lambda: next(ticks), "register")
    one = recorder.invoke("write", b"k", b"v1")
    two = recorder.invoke("read", b"k")
    recorder.answered(one, Outcome(OutcomeCode.OK, 7, b""))
    recorder.answered(two, GetResult(7, KeyValue(b"k", b"v1", 7, 7, 1)))
    three = recorder.invoke("cas", b"k", (b"v0", b"\xff\x00"))
    assert three == one, "a free process is used again"
    recorder.answered(three, Outcome(OutcomeCode.CONFLICT, 7, b"v1"))
    lost = recorder.invoke("write", b"k", b"v2")
    recorder.fault("kill", "n1")
    recorder.answered(lost, IndefiniteError("no answer"))
    refused = recorder.invoke("write", b"k", b"v3")
    assert refused != lost, "whoever was not answered is never heard of again"
    recorder.answered(refused, DefiniteError("busy"))
    gone = recorder.invoke("read", b"k")
    recorder.answered(gone, IndefiniteError("a failed read is definite"))
    history = read_history(stream.getvalue().encode())
    assert [(op.f, op.status.value, op.position) for op in history.operations] == [
        ("write", "ok", 7), ("read", "ok", 7), ("cas", "fail", None), ("write", "info", None),
        ("write", "fail", None), ("read", "fail", None),
    ]  # fmt: skip
    assert history.operations[1].result == "v1"
    assert history.operations[2].argument == ("v0", b"\xff\x00")
    assert len(history.nemesis) == 1
    assert judge(history, "register", Rules(Budget())).verdict is Verdict.PASS


def test_at_equal_instants_of_a_simulation_operations_overlap():
    """The write ends at the instant at which the read begins that does not see it."""
    ops = [
        Op(1, "put", 0, b"k", {b"k": b"v"}, invoked=1, completed=10, status="ok",
           result=Outcome(OutcomeCode.OK, 5, b"")),
        Op(2, "get", 0, b"k", {}, invoked=10, completed=12, status="ok",
           result=GetResult(4, None)),
    ]  # fmt: skip
    assert judge(history_of(ops), "register", Rules(Budget())).verdict is Verdict.PASS
    ops[1].invoked = 11
    assert judge(history_of(ops), "register", Rules(Budget())).verdict is Verdict.FAIL
