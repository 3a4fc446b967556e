"""Notes of messages wait behind statuses, and a backlog loses only the frequent ones."""

from types import SimpleNamespace

import msgspec
import pytest

from cluster.emulator.status.messages import GAP
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.observe.messages import (
    BACKLOG_NOTES_MIN,
    WAIT_NS_MAX,
    MessageCollector,
)
from node.tracing.messages import Note, Report


@pytest.mark.parametrize(
    ("notes", "waited_ns", "kind"),
    [
        (BACKLOG_NOTES_MIN, WAIT_NS_MAX + 1, GAP),
        (BACKLOG_NOTES_MIN, 0, "sync"),
        (9, WAIT_NS_MAX + 1, "sync"),
    ],
)
def test_only_a_long_and_old_backlog_is_thinned_and_it_keeps_its_votes(
    monkeypatch, notes, waited_ns, kind
):
    monkeypatch.setattr("time.monotonic_ns", lambda: 0)
    home = SimpleNamespace(clock_ahead_ns=0)
    process = SimpleNamespace(node=1, home=home, alive=True, pid=1, state=ProcessState.RUNNING)
    collector = MessageCollector({1: process}, lambda *_: True, lambda _: [], lambda *_: ("", ""))
    report = Report(1, 0, [*[Note("did", 0, kind="sync")] * notes, Note("sent", 0, 1, "Vote", 2)])
    collector.take(1, msgspec.to_builtins(report))
    assert not collector.log.version
    monkeypatch.setattr("time.monotonic_ns", lambda: waited_ns)
    collector.step()
    assert {record.kind for record in collector.log.since(0)[0]} == {kind, "Vote"}
    assert not collector.backlog
