"""What the observer tells of disk faults, and which moment its frames show."""

from dataclasses import replace
from itertools import pairwise
from math import inf
from unittest.mock import Mock

import pytest

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.rates import Seen
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.event_reporter import EventReporter
from cluster.emulator.supervisor.observe.observer import Observer
from node.status.metrics import NodeSnapshot, WalSnapshot

BITES = "n1's disk fault takes effect: "


def observer_with(status_times: list[list[float]]) -> tuple[Observer, list[int]]:
    """Return an observer of running nodes with statuses at these times, and the nodes that it asks."""
    asked: list[int] = []
    pool = Mock(request=lambda node, *_: asked.append(node))
    processes = {
        node: Mock(node=node, state=ProcessState.RUNNING)
        for node in range(1, len(status_times) + 1)
    }
    observer = Observer(ClusterSpec("deck", "data"), processes, pool, EventLog(), links=Mock())
    for node, times in enumerate(status_times, 1):
        history = observer._watches[node]._history
        history.extend(Seen(at_s, NodeSnapshot(node, 1, 4711, 0)) for at_s in times)
    return observer, asked


def told_of(*answers: tuple[int, int]) -> list[str]:
    """What is told of a node's answers: faults that stand, and bites so far."""
    events = EventLog()
    reporter = EventReporter(ClusterSpec("deck", "data"), events)
    seen = [WalSnapshot(faults=faults, fault_bites=bites) for faults, bites in answers]
    for before, after in pairwise(seen):
        reporter.report_disk_faults(1, before, after)
    return [f"{event.text}: {event.effect}" for event in events.since(0)]


@pytest.mark.parametrize(
    ("answers", "told"),
    [
        ([(0, 0), (0, 0)], []),
        ([(0, 0), (1, 0), (1, 0)], []),
        ([(0, 0), (1, 0), (1, 2), (1, 5), (0, 7)], [BITES, "it affected 7 operations"]),
        ([(0, 0), (1, 0), (0, 0)], ["it never took effect"]),
        ([(0, 0), (0, 1), (0, 1)], [BITES, "it affected 1 operation"]),
        (
            [(0, 5), (1, 6), (0, 6), (0, 8)],
            [BITES, "it affected 1 operation", BITES, "it affected 2 operations"],
        ),
    ],
)
def test_what_a_fault_did_is_told_even_if_it_was_over_between_two_looks(
    answers: list[tuple[int, int]], told: list[str]
) -> None:
    healthy = "n1's disk is healthy again: "
    assert told_of(*answers) == [text if text == BITES else healthy + text for text in told]


@pytest.mark.parametrize(
    ("told", "shown"),
    [
        ([[9.8, 9.9, 10.0], [9.8, 9.9, 10.0]], 10.0),
        ([[9.8, 9.9], [9.8, 9.9, 10.0]], 9.9),
        ([[9.1], [9.8, 9.9, 10.0]], 10.0),
        ([[9.803], [9.801]], inf),
        ([[], []], inf),
    ],
    ids=["all told", "one is busy", "one is silent for long", "they are asked", "they begin"],
)
def test_a_frame_shows_the_newest_instant_that_all_nodes_told_of(
    told: list[list[float]], shown: float
) -> None:
    observer, _ = observer_with(told)
    observer._instant_ns = 10 * 10**9
    assert observer._common_instant_s() == shown


def test_what_newly_keeps_a_node_from_its_work_is_told_once(make_frame, make_node):
    events = EventLog()
    reporter = EventReporter(ClusterSpec("deck", "data"), events)
    leader, usual = make_node(1, role="leader"), make_node(2)
    wal = replace(usual.snapshot.wal, disk_full=True)
    full = replace(usual, snapshot=replace(usual.snapshot, wal=wal))
    shown = [(1, usual), (3, full), (2, usual), (4, full), (5, usual), (6, full)]
    for as_of_s, part in (*shown, (7, make_node(2, "killed")), (8, usual)):
        reporter.report_obstacles(make_frame(leader, part), as_of_s)
    assert [event.text for event in events.since(0)] == [
        "n2 is not healthy: disk full",
        "n2 is healthy again",
        "n2 is not healthy: disk full",
    ]


def test_a_wait_for_one_node_does_not_ask_the_others_in_every_turn(monkeypatch) -> None:
    monkeypatch.setattr("time.monotonic", lambda: 10.0)
    observer, asked = observer_with([[], [9.99], [9.9]])
    for since_s, nodes in ((9.0, [1, 3]), (9.995, [1, 2, 3]), (inf, [1, 2, 3])):
        asked.clear()
        observer.poll(since_s)
        assert asked == nodes
