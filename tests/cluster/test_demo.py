"""The demo's parts that need no process: plan, tour, verification, report."""

from __future__ import annotations

import hashlib
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from cluster.chaos.demo.collect import NodeTotals
from cluster.chaos.demo.report import Report
from cluster.chaos.demo.tour import Fault, Step, Tour, steps_for
from cluster.chaos.demo.verify import Findings, View, verify
from cluster.chaos.demo.writer import (
    BYTES_TARGET,
    FULL_S,
    ITEMS_TARGET,
    Acknowledged,
    Plan,
    Writer,
    plan_rounds,
)
from cluster.client.api import Client
from cluster.client.types import KeyValue, RangeResult
from cluster.faults.actions import ActionResult
from cluster.load.workload import Workload, synthetic
from cluster.view.frames import ClusterFrame, NodeFrame, ProcessState, ProcessTruth
from tests.cluster.fake_client import FakeClient


def workload(items: int, value_bytes: int) -> Workload:
    return replace(synthetic(1, 1), items=items, value_bytes=value_bytes)


def digest(value: bytes) -> bytes:
    return hashlib.sha256(value).digest()


def test_a_small_input_is_repeated_and_of_a_large_one_the_beginning_is_written() -> None:
    assert plan_rounds(workload(2_000, 280_000), FULL_S).items == ITEMS_TARGET
    assert plan_rounds(workload(10, BYTES_TARGET // 4), FULL_S).items == 40
    large = plan_rounds(workload(1_000, BYTES_TARGET * 10), FULL_S)
    assert (large.items, large.value_bytes) == (100, BYTES_TARGET)


@pytest.mark.parametrize("items", [1, 3_000])
@pytest.mark.parametrize("value_bytes", [0, 100 << 20])
def test_a_short_demo_writes_no_faster_than_a_long_one(items: int, value_bytes: int) -> None:
    short = plan_rounds(workload(items, value_bytes), 5.0)
    assert 1 <= short.items <= ITEMS_TARGET * 5 / FULL_S
    assert short.value_bytes <= max(BYTES_TARGET * 5 / FULL_S, value_bytes / items) + 1
    endless = plan_rounds(workload(items, value_bytes), 3_600.0)
    assert endless.items <= ITEMS_TARGET
    assert endless.value_bytes <= max(BYTES_TARGET, value_bytes / items)


@pytest.mark.parametrize("nodes", range(1, 16))
def test_the_tour_keeps_a_majority_and_restores_all_nodes(nodes: int) -> None:
    steps = steps_for(nodes)
    assert [step.share for step in steps] == sorted(step.share for step in steps)
    downs = [step for step in steps if step.action == "kill"]
    ups = [step for step in steps if step.action == "start"]
    assert len(downs) == len(ups)
    for down, up in zip(downs, ups, strict=True):
        assert down.share <= up.share
    assert any(step.selector == "leader" for step in downs)
    assert ("minority" in {step.selector for step in downs}) == (nodes >= 3)


class PagedClient:
    """Holds one state per source and answers ranges in pages of two."""

    def __init__(self, states: dict[int | None, list[KeyValue]]) -> None:
        self.states = states

    def range(self, query, timeout=None, *, mode=None, node=None):
        items = [item for item in self.states[node] if item.key >= query.start]
        return RangeResult((1,), tuple(items[:2]), more=len(items) > 2)

    scan = Client.scan


def items(*pairs: tuple[bytes, bytes], version: int = 1) -> list[KeyValue]:
    return [KeyValue(key, value, 1, 1, version) for key, value in pairs]


GOOD = items((b"a", b"1"), (b"b", b"2"), (b"c", b"3"))
ACKED = Acknowledged({item.key: digest(item.value) for item in GOOD}, {b"maybe": digest(b"x")})


def findings_for(state: list[KeyValue]) -> Findings:
    client = PagedClient({None: GOOD, 1: GOOD, 2: state})
    return verify(cast("Client", client), (1, 2), ACKED, lambda _: None)


def test_equal_replicas_with_everything_acknowledged_are_clean() -> None:
    found = findings_for(GOOD)
    assert [found.lost, found.duplicated, found.phantoms] == [set(), set(), set()]
    assert found.replicas_equal
    assert [view.source for view in found.views] == ["leader", "n1", "n2"]


@pytest.mark.parametrize(
    ("state", "field", "keys"),
    [
        (items((b"a", b"1"), (b"c", b"3")), "lost", {b"b"}),
        (items((b"a", b"1"), (b"b", b"DAMAGED"), (b"c", b"3")), "lost", {b"b"}),
        ([], "lost", {b"a", b"b", b"c"}),
        ([*GOOD, *items((b"ghost", b"?"))], "phantoms", {b"ghost"}),
        (items((b"a", b"1"), (b"b", b"2"), (b"c", b"3"), version=2), "duplicated", {b"a", b"b", b"c"}),
    ],
)  # fmt: skip
def test_one_bad_replica_is_found(state: list[KeyValue], field: str, keys: set[bytes]) -> None:
    found = findings_for(state)
    assert getattr(found, field) == keys
    assert not found.replicas_equal


def test_a_put_without_an_answer_may_be_there_or_not() -> None:
    found = findings_for([*GOOD, *items((b"maybe", b"x"))])
    assert [found.lost, found.phantoms] == [set(), set()]
    assert findings_for([*GOOD, *items((b"maybe", b"other"))]).phantoms == {b"maybe"}


def report(found: Findings, *faults: Fault) -> Report:
    plan = Plan(workload(3, 3), 1, 10.0)
    totals = (NodeTotals(1, 2, 10, 30, 5_000_000),)
    return Report(plan, 2, 10.0, ACKED, faults, found, totals, {1: 1, 2: 2}, Path("/data"))


KILL = Fault("kill", "n1", (1,), 1.5, "n1 killed (signal 9)", 43.0)


def test_a_clean_run_passes_and_its_document_has_the_fields_of_the_schema() -> None:
    clean = report(findings_for(GOOD), KILL)
    document = clean.document()
    assert clean.verdict == document["verdict"] == "pass"
    assert document["schema"] == "raftdeck.test/1"
    assert document["kind"] == document["scenario"] == "demo"
    assert document["ops"]["acked"] == 3
    assert document["ops"]["lost"] == document["ops"]["duplicated"] == 0
    assert document["faults"][0]["next_write_ms"] == 43.0
    assert document["per_node"][0]["entries_per_fsync"] == 3.0
    assert document["cluster"]["elections"] == len(document["cluster"]["leaders"]) == 2
    lines = list(clean.lines())
    assert "verdict      pass" in lines
    assert "elections    2   n1 (term 1), n2 (term 2)" in lines
    assert not any("leaderless" in line for line in lines)  # a pause of a follower leaves a leader


def test_a_lost_put_fails_and_an_unproved_fault_is_unknown_never_a_pass() -> None:
    assert report(findings_for([]), KILL).verdict == "fail"
    assert report(findings_for(GOOD), replace(KILL, proof="")).verdict == "unknown"
    assert report(findings_for(GOOD), replace(KILL, next_write_ms=None)).verdict == "unknown"


def test_nothing_acknowledged_is_unknown() -> None:
    view = View("leader", 0, 0, (), (), (), "")
    empty = replace(report(Findings((view,)), KILL), acknowledged=Acknowledged())
    assert empty.verdict == "unknown"


class Bench:
    """A cluster whose leader serves until `kill` returns, and a writer that is asked since when."""

    acked = 41

    def __init__(self, frames: list[ClusterFrame]) -> None:
        self.frames = frames
        self.selectors: list[str] = []
        self.moment = self.dead_at = 0.0
        self.marks: list[tuple[str, str, str]] = []
        self.step = ""

    def act(self, verb: str, selector: str) -> ActionResult:
        self.selectors.append(selector)
        threading.Event().wait(0.02)
        self.dead_at = time.monotonic()
        return ActionResult(verb, selector, (2,), {"n2": "killed"})

    @contextmanager
    def as_step(self, step: str) -> Iterator[None]:
        self.step = step
        yield
        self.step = ""

    def mark(self, text: str, effect: str = "") -> None:
        self.marks.append((self.step, text, effect))

    def last_frame(self) -> ClusterFrame:
        truth = ProcessTruth(ProcessState.KILLED, "user", 0, 1, signal=9)
        return ClusterFrame(1, 0, "", "", 0, 1, (NodeFrame(2, truth),))

    def wait_for(self, condition: Any, timeout_s: float, what: str) -> ClusterFrame:
        return next(frame for frame in self.frames if condition(frame))

    def wait_for_ack_after(self, moment: float, timeout_s: float) -> float | None:
        self.moment = moment
        return moment + 0.121


@pytest.fixture
def two_nodes(make_frame, make_node) -> list[ClusterFrame]:
    """An election under way, and what comes of it: n2 leads."""
    nodes = [make_node(1, leader=2), make_node(2, role="leader", leader=2)]
    return [make_frame(make_node(1, leader=0), make_node(2, leader=0)), make_frame(*nodes)]


def test_a_write_that_the_dying_leader_acked_is_not_the_next_write(two_nodes) -> None:
    bench: Any = Bench(two_nodes)
    said: list[str] = []
    tour = Tour(bench, bench, said.append)
    tour.do(Step(0.1, "kill", "leader", "why"), time.monotonic(), "1/6")
    assert bench.moment >= bench.dead_at
    [fault] = tour.faults
    assert fault.next_write_ms == pytest.approx(121)
    assert bench.marks == [
        ("1/6 kill leader", "kill n2: measured", "next write acked in 121 ms · 41 acked")
    ]
    assert said[-1] == "  n2 killed, says the kernel; next write acked in 121 ms"


@pytest.mark.parametrize(("selector", "node"), [("leader", "n2"), ("follower", "n1")])
def test_a_step_waits_for_the_end_of_an_election(two_nodes, selector: str, node: str) -> None:
    bench: Any = Bench(two_nodes)
    Tour(bench, bench, print).do(Step(0.1, "pause", selector, "why"), time.monotonic(), "1/6")
    assert bench.selectors == [node]


def test_a_kill_that_leaves_no_majority_is_measured_to_the_write_after_the_restart(
    two_nodes,
) -> None:
    """A tour of one or two nodes waited 20 s for a write that could not come: always unknown."""
    bench: Any = Bench(two_nodes)
    tour = Tour(bench, bench, print)
    for _ in tour.run(steps_for(2), time.monotonic(), 0.0):
        pass
    kill, start = tour.faults
    assert start.next_write_ms == pytest.approx(121)
    assert kill.next_write_ms is not None
    assert kill.next_write_ms > 121


@pytest.mark.parametrize("nodes", [1, 3, 5, 11, 15])
def test_a_caption_fits_a_small_screen(nodes: int) -> None:
    for step in steps_for(nodes):
        assert len(f" in 10 s: step 1/6: {step.caption}") <= 80


def test_a_writer_goes_on_after_its_input_until_it_is_told_to_finish() -> None:
    """The last fault of a tour must meet writes, however long the tour took."""
    client: Any = FakeClient()
    writer = Writer(client, Plan(replace(synthetic(10, 10), overwrites=False), 1, 0.0))
    writer.start()
    assert writer.wait_for_acks(10, 20)
    assert writer.wait_for_ack_after(time.monotonic(), 20) is not None
    assert not writer.done
    assert writer.finish(20)
    assert writer.done
    keys = list(writer.acknowledged.digests)
    assert keys[9:11] == [b"key-00000009", b"#more:000000001"]
