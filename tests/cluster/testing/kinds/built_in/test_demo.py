"""The parts of the demo: plan, tour, verification, report."""

import hashlib
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import pytest

from cluster.client.api import Client
from cluster.client.types import RangeResult
from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.load.workload import Workload, synthetic
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.control import LateSupervisorError
from cluster.testing.chaos.play.player import heal_all
from cluster.testing.chaos.report.result import judge_directory
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.check.budget import Budget
from cluster.testing.kinds.built_in.audit import SourceAudit, StoreAudit, check_audit, verify
from cluster.testing.kinds.built_in.demo.conduct import Demo
from cluster.testing.kinds.built_in.demo.inspector import NodeTotals
from cluster.testing.kinds.built_in.demo.summary import DemoSummary
from cluster.testing.kinds.built_in.demo.tour import TourEvent, TourPlayer, check_steps, load_tour
from cluster.testing.kinds.built_in.demo.waves import KEYS, step_at
from cluster.testing.load.demo import (
    BYTES_TARGET,
    FULL_S,
    ITEMS_TARGET,
    Acknowledged,
    DemoPlan,
    DemoWriter,
    plan_rounds,
    plan_slowly,
)
from node.kv.model import KeyValue
from tests.cluster.fake_client import FakeClient
from tests.support.waiting import until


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
    steps = load_tour(nodes).step
    assert [step.at for step in steps] == sorted(step.at for step in steps)
    downs = [step for step in steps if str(step.do).startswith("node kill")]
    ups = [step for step in steps if str(step.do).startswith("node start")]
    assert len(downs) == len(ups)
    for down, up in zip(downs, ups, strict=True):
        assert down.at <= up.at
    assert any(str(step.do) == "node kill leader" for step in downs)
    assert any(str(step.do) == "node kill minority" for step in downs) == (nodes >= 3)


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


def findings_for(state: list[KeyValue]) -> StoreAudit:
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


@pytest.mark.parametrize("version", range(7))
def test_the_version_of_an_overwritten_key_lies_between_acked_and_sent(version: int) -> None:
    acked = Acknowledged(overwrites_acked=Counter({b"w": 3}), overwrites_sent=Counter({b"w": 5}))
    client: Any = PagedClient({None: items((b"w", b"?"), version=version) if version else []})
    found = verify(client, (), acked, lambda _: None)
    assert (bool(found.lost), bool(found.duplicated)) == (version < 3, version > 5)
    assert not found.phantoms


@pytest.mark.parametrize("nodes", [1, 5, 15])
def test_the_waves_begin_with_megabytes_a_second_and_write_under_4_gb_in_an_hour(
    nodes: int,
) -> None:
    steps = [step_at(second, nodes) for second in range(3_600)]
    rates = [nodes * puts * size / step_s for puts, size, step_s in steps]
    assert 2e6 < min(rates[:60]) < max(rates[:60]) / 4
    assert sum(rates) < 4e9
    assert max(puts for puts, _, _ in steps) <= len(KEYS)


@pytest.mark.parametrize("given", [None, workload(1, 0), workload(3_000, 1 << 20)])
def test_a_slow_demo_leaves_two_seconds_between_puts(given: Workload | None) -> None:
    plan = plan_slowly(given, 120)
    assert 2 <= plan.seconds / plan.items <= 3
    assert plan.more_per_s <= 0.5


def test_a_put_without_an_answer_may_be_there_or_not() -> None:
    found = findings_for([*GOOD, *items((b"maybe", b"x"))])
    assert [found.lost, found.phantoms] == [set(), set()]
    assert findings_for([*GOOD, *items((b"maybe", b"other"))]).phantoms == {b"maybe"}


def report(found: StoreAudit, *faults: TourEvent, acked=ACKED) -> DemoSummary:
    plan = DemoPlan(workload(3, 3), 1, 10.0)
    totals = (NodeTotals(1, 2, 10, 30, 5_000_000),)
    return DemoSummary(
        plan,
        2,
        10.0,
        acked,
        faults,
        found,
        totals,
        {1: 1, 2: 2},
        Path("/data"),
        [*check_audit(found, acked), *check_steps(faults)],
    )


KILL = TourEvent("kill", "n1", (1,), 1.5, "n1 killed (signal 9)", 43.0)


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
    view = SourceAudit("leader", 0, 0, (), (), (), "")
    empty = report(StoreAudit((view,)), KILL, acked=Acknowledged())
    assert empty.verdict == "unknown"


class Bench:
    """A cluster whose leader serves until `kill` returns, and a writer that is asked since when."""

    acked = 41

    def __init__(self, *refusals: Exception, writes=(True,)) -> None:
        self.refusals = list(refusals)
        self.writes = iter(writes)
        self.commands: list[tuple[str, str, dict]] = []
        self.moment = self.dead_at = 0.0
        self.marks: list[tuple[str, str, str]] = []
        self.step = ""

    def act(self, verb: str, selector: str, *, seed: int, **options) -> ActionResult:
        self.commands.append((verb, selector, options))
        if self.refusals:
            raise self.refusals.pop()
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

    def wait_for_ack_after(self, moment: float, timeout_s: float) -> float | None:
        self.moment = moment
        return moment + 0.121 if next(self.writes) else None


KILL_LEADER = Scenario(
    "T",
    step=(
        Step(say="why", do=parse_command("node kill leader"), expect=parse_expectation("writes")),
    ),
)


def played(bench: Any, scenario: Scenario, say=print, countdown=None) -> TourPlayer:
    tour = TourPlayer(bench, bench, say, scenario.lasting(0), countdown)
    list(tour.play())
    return tour


def test_a_write_that_the_dying_leader_acked_is_not_the_next_write() -> None:
    bench = Bench()
    said: list[str] = []
    tour = played(bench, KILL_LEADER, said.append)
    assert bench.moment >= bench.dead_at
    [fault] = tour.faults
    assert fault.next_write_ms == pytest.approx(121)
    assert bench.marks == [
        ("1/1 kill leader", "kill n2: measured", "next write acked in 121 ms · 41 acked")
    ]
    assert said[-1] == "  n2 killed, confirmed by the kernel; next write acked in 121 ms"


def test_a_step_waits_for_the_end_of_an_election() -> None:
    bench = Bench(OperationFailedError("no node leads group 0 at present"))
    assert len(played(bench, KILL_LEADER).faults) == 1
    assert bench.commands == [("kill", "leader", {})] * 2, "the kill must not end by itself"


def test_a_command_that_cannot_work_ends_the_tour_with_its_error() -> None:
    with pytest.raises(UsageError, match="no node"):
        played(Bench(UsageError("no node 'n9'")), KILL_LEADER)


def test_the_tour_goes_on_after_a_missing_write_and_resumes_only_its_own_node() -> None:
    bench = Bench(writes=[False, *[True] * 5])
    tour = played(bench, load_tour(5, slow=True))
    assert [event.next_write_ms is None for event in tour.faults] == [True, *[False] * 5]
    assert bench.commands[3] == ("resume", "n2", {})


def test_a_presenter_gets_each_caption_with_the_time_since_the_step_before() -> None:
    bench: Any = Bench(writes=[False, True])
    asked = []
    list(TourPlayer(bench, bench, print, load_tour(2), lambda *given: asked.append(given)).play())
    assert [(text.partition(":")[0], seconds) for text, seconds in asked] == [
        ("step 1/2", 10), ("step 2/2", 0), ("the end", 15),
    ]  # fmt: skip


def test_a_write_without_a_majority_ends_the_tour() -> None:
    with pytest.raises(OperationFailedError, match="none was expected"):
        played(Bench(), load_tour(2))


def test_a_kill_that_leaves_no_majority_is_measured_to_the_write_after_the_restart() -> None:
    """A tour of one or two nodes waited 20 s for a write that could not come: always unknown."""
    tour = played(Bench(writes=[False, True]), load_tour(2))
    kill, start = tour.faults
    assert start.next_write_ms == pytest.approx(121)
    assert kill.next_write_ms is not None
    assert kill.next_write_ms > 121


@pytest.mark.parametrize("nodes", [1, 3, 5, 11, 15])
def test_a_caption_fits_a_small_screen(nodes: int) -> None:
    for step in load_tour(nodes).step:
        assert len(f" in 10 s: step 1/6: {step.say}") <= 80


def test_a_writer_goes_on_after_its_input_until_it_is_told_to_finish() -> None:
    """The last fault of a tour must meet writes, however long the tour took."""
    client: Any = FakeClient()
    writer = DemoWriter(client, DemoPlan(replace(synthetic(10, 10), overwrites=False), 1, 0.0))
    writer.start()
    assert writer.wait_for_acks(10, 20)
    assert writer.wait_for_ack_after(time.monotonic(), 20) is not None
    assert not writer.done
    assert writer.finish(20)
    assert writer.done
    keys = list(writer.acknowledged.digests)
    assert keys[9:11] == [b"key-00000009", b"#more:000000001"]


@pytest.mark.long(3)
@pytest.mark.process
def test_a_long_tour_keeps_only_the_samples_in_which_a_node_changes(home, monkeypatch):
    monkeypatch.setattr("cluster.testing.kinds.built_in.demo.inspector.CHARTED_SAMPLES", 1)
    with (
        LocalCluster.launch(ClusterSpec("paused", home / "data", 1)) as cluster,
        closing(Demo(cluster, plan_rounds(synthetic(1, 1), 1.0), print)) as demo,
    ):
        cluster.wait_ready()
        looks, see = [], demo.inspector.see
        monkeypatch.setattr(demo.inspector, "see", lambda *given: looks.append(see(*given)))
        monkeypatch.setattr(demo.writer, "start", lambda: None)
        demo.play(1.0)
        until(lambda: len(looks) >= 3)
        cluster.node.restart("n1")
        until(lambda: len(demo.evidence.leaders) >= 2)
    kept = [(sample.leaders, sample.states) for sample in demo.evidence.samples]
    assert all(one != two for one, two in pairwise(kept)), kept
    assert len(demo.evidence.leaders) >= 2


@pytest.mark.process
@pytest.mark.long(3)
def test_the_demo_keeps_watching_after_a_late_answer_of_the_supervisor(tmp_path):
    looks = []

    def listen(feed):
        looks.append(feed)
        raise LateSupervisorError("in any words")

    with (
        LocalCluster.launch(ClusterSpec("late", tmp_path, 1)) as cluster,
        closing(Demo(cluster, plan_rounds(synthetic(1, 1), 1.0), print)) as demo,
    ):
        demo.inspector.listen = listen
        demo.play(1.0)
        until(lambda: len(looks) > 1, 20)
        demo.writer.finish(60)


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("verb", "nodes"), [("kill", "leader"), ("pause", "leader"), ("kill", "all")]
)
def test_a_person_may_cause_a_fault_before_the_tour_begins(home, verb, nodes):
    with (
        LocalCluster.launch(ClusterSpec("early", home / "data", 3)) as cluster,
        closing(Demo(cluster, plan_rounds(synthetic(1, 1), 1.0), print)) as demo,
    ):
        cluster.wait_ready()
        cluster.act(verb, nodes)
        demo.play(1.0)
        heal_all(cluster)
        until(lambda: demo.writer.acked)
        assert not demo.finish().findings.lost


@pytest.fixture
def writing_demo(home):
    with (
        LocalCluster.launch(ClusterSpec("judged", home / "data", 1)) as cluster,
        closing(Demo(cluster, DemoPlan(synthetic(1, 1), 1, 0.0), print)) as demo,
    ):
        cluster.wait_ready()
        demo.play(7_200)  # longer than a stored scenario may be
        until(lambda: demo.writer.acked)
        yield demo


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_a_lost_put_fails_the_demo_and_its_stored_run(writing_demo, home):
    writing_demo.writer.acknowledged.digests[b"never stored"] = digest(b"")
    assert writing_demo.finish().verdict == "fail"
    directory = home / "data" / "demo-run"
    problems = {one.judge: one.reason for one in judge_directory(directory, Budget()).problems}
    assert problems == {"nothing acknowledged is lost": "1: never stored"}
    assert "never stored" in (directory / "report.html").read_text()


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("is_attended", "verdict"), [(True, "pass"), (False, "fail")])
def test_a_kill_from_outside_is_only_a_note_if_a_person_attends(writing_demo, is_attended, verdict):
    cluster, evidence = writing_demo.cluster, writing_demo.evidence
    evidence.is_attended &= is_attended
    os.kill(cluster.frame().node(1).process.pid, signal.SIGKILL)
    until(lambda: any(event.kind == "crashed" for event in evidence.events))
    heal_all(cluster)
    summary = writing_demo.finish()
    assert summary.verdict == verdict
    assert any(line.startswith("note") and "n1" in line for line in summary.lines()) == is_attended


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("name", "verdict"), [("faults.json", "fail"), ("report.html", "pass")])
def test_a_demo_that_cannot_write_its_report_keeps_its_verdict(writing_demo, home, name, verdict):
    (home / "data" / "demo-run" / name).mkdir(parents=True)
    if verdict == "fail":
        writing_demo.writer.acknowledged.digests[b"never stored"] = digest(b"")
    summary = writing_demo.finish()
    assert summary.verdict == verdict
    assert any(note.startswith("no report") for note in summary.notes)
