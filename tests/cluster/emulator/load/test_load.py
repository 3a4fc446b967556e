"""The load generator without a cluster: closed and open loop, how each ends, and what it reports."""

import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.client.types import DefiniteError, IndefiniteError
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Load, LoadReport
from cluster.emulator.load.workload import Item, Workload, WorkloadError, synthetic
from node.kv.outcomes import Outcome
from tests.cluster.fake_client import FakeClient
from wal.common.quantities import SECOND

WAIT_S = 20


def plan(value_bytes: int = 10, **options: Any) -> LoadPlan:
    return LoadPlan(synthetic(10, value_bytes), **options)


def load(client: Any, **options: Any) -> Load:
    return Load(client, plan(**options))


class Background:
    """A load that runs in a thread, so that the test can give the answers."""

    def __init__(self, client: Any, **options: Any) -> None:
        self.load = load(client, **options)
        self.report: LoadReport | None = None
        self._ticks = threading.Semaphore(0)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        self.report = self.load.run(lambda _: self._ticks.release())

    def wait_for_tick(self) -> None:
        """Wait until the load has looked for due operations once more."""
        assert self._ticks.acquire(timeout=WAIT_S)

    def end(self) -> LoadReport:
        self._thread.join(WAIT_S)
        assert self.report is not None, "the load has not ended"
        return self.report


def test_a_closed_loop_keeps_a_number_of_operations_outstanding() -> None:
    client = FakeClient(prompt=False)
    running = Background(client, outstanding=6, bulk=3, operations=10)
    running.wait_for_tick()
    assert client.bulks == [3, 3]
    client.answer()
    assert client.bulks == [3, 3, 3, 1]
    client.answer()
    report = running.end()
    assert (report.operations, report.acked, report.rate, report.unsent) == (10, 10, None, 0)


def test_an_open_loop_submits_at_its_rate_however_fast_the_answers_come() -> None:
    report = load(FakeClient(), seconds=0.25, rate=200.0).run()
    assert (report.operations, report.unsent) == (50, 0)


def test_the_latency_of_an_open_loop_counts_from_the_moment_at_which_an_operation_was_due() -> None:
    """With one place, the operations that are due behind a stalled one wait as long as it does."""
    client = FakeClient(prompt=False)
    running = Background(client, outstanding=1, operations=20, rate=1_000.0)
    for _ in range(4):
        running.wait_for_tick()  # at least 0.2 s pass
    assert client.bulks == [1]
    client.prompt = True
    client.answer()
    report = running.end()
    assert report.acked == 20
    assert report.p50_ms is not None
    assert report.p50_ms > 150


def test_what_was_due_and_found_no_room_is_reported() -> None:
    client = FakeClient(prompt=False)
    running = Background(client, outstanding=10, bulk=5, seconds=0.1, rate=1_000.0)
    for _ in range(3):
        running.wait_for_tick()
    client.answer()
    report = running.end()
    assert (report.operations, report.acked, report.unsent) == (10, 10, 90)


@pytest.mark.parametrize("rate", [None, 1_000.0])
def test_a_load_that_is_stopped_waits_for_the_answers(rate: float | None) -> None:
    client = FakeClient(prompt=False)
    running = Background(client, outstanding=2, rate=rate)
    running.wait_for_tick()
    running.wait_for_tick()
    running.load.stop()
    running.wait_for_tick()
    assert running.report is None
    client.answer()
    assert running.end().acked == 2


@pytest.mark.parametrize(
    ("error", "counts"), [(DefiniteError("no"), (20, 0)), (IndefiniteError("perhaps"), (0, 20))]
)
def test_failed_operations_are_counted_and_the_load_goes_on(
    error: Any, counts: tuple[int, int]
) -> None:
    client = FakeClient(prompt=False)
    running = Background(client, outstanding=20, bulk=10, operations=40)
    running.wait_for_tick()
    client.answer(error)
    client.answer()
    report = running.end()
    assert (report.definite, report.indefinite) == counts
    assert (report.operations, report.acked, report.last_error) == (40, 20, str(error))


def test_a_bulk_reads_or_writes() -> None:
    report = load(FakeClient(), outstanding=100, bulk=50, operations=20_000, read_percent=50).run()
    assert report.acked == 20_000
    assert report.reads % 50 == 0
    assert 8_000 < report.reads < 12_000


def test_an_input_that_fails_under_way_ends_the_load() -> None:
    def read(_: int) -> Iterator[Item]:
        yield Item(b"k", b"v")
        raise WorkloadError("became shorter")

    broken = LoadPlan(Workload("broken", 2, 2, read))
    client: Any = FakeClient()
    with pytest.raises(WorkloadError, match="became shorter"):
        Load(client, broken).run()


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"rate": 1e6}, [1] * 16),
        ({"rate": 1e6, "bulk": 500}, [16]),
        ({}, [1] * 256),
        ({"bulk": 500}, [256]),
    ],
)
def test_pending_puts_are_limited_in_bytes(options: dict[str, Any], expected: list[int]) -> None:
    client = FakeClient(prompt=False)
    running = Background(client, value_bytes=1 << 20, outstanding=500, operations=500, **options)
    running.wait_for_tick()
    running.wait_for_tick()
    assert client.bulks == expected
    client.prompt = True
    client.answer(IndefiniteError("failed puts make room too"))
    report = running.end()
    assert (report.indefinite, report.acked) == (sum(expected), 500 - sum(expected))


def test_an_answer_is_counted_while_another_thread_submits() -> None:
    acked = []

    class Slow(FakeClient):
        def put_nowait(self, *put: Any) -> Any:
            if self.bulks:
                answering = threading.Thread(target=self.answer)
                answering.start()
                answering.join(WAIT_S)
                acked.append(run.acked)
                self.prompt = True
            return super().put_nowait(*put)

    run = load(Slow(prompt=False), operations=2)
    assert (run.run().acked, acked) == (2, [1])


def test_an_adaptive_load_sends_ahead_what_was_acknowledged_in_half_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = SimpleNamespace(monotonic_ns=lambda: SECOND)
    monkeypatch.setattr("cluster.emulator.load.run.time", clock)
    client = FakeClient(prompt=False)
    run = load(client, rate=1e5, timeout_s=6, outstanding=16_384, is_adaptive=True)
    run._submit_and_pause()
    assert run.submitted == 1_024
    client.answer()
    assert run.submitted - run.acked == 3 * 1_024


def test_a_load_ticks_although_every_answer_comes_at_once() -> None:
    run = load(FakeClient(prompt=True), operations=300_000)
    assert run.run(lambda _: run.stop()).acked < 300_000


class ListSink:
    """Takes lists of puts, and answers all that wait with one call."""

    puts_max = 100

    def __init__(self) -> None:
        self.lists: list[int] = []
        self._tags: list[Any] = []

    def put_each(self, puts: Any, _timeout_s: float, listener: Any) -> None:
        self.lists.append(len(puts))
        self._tags += [tag for _, _, tag in puts]
        self._listener = listener

    def answer(self, count: int) -> None:
        tags, self._tags = self._tags[:count], self._tags[count:]
        self._listener([(tag, Outcome(0, 1)) for tag in tags])


def test_the_answers_of_a_turn_are_followed_by_one_list_of_puts() -> None:
    run = load(sink := ListSink(), outstanding=8, operations=15)
    run._submit_and_pause()
    sink.answer(5)
    sink.answer(8)
    assert (sink.lists, run.acked, run.take_latencies().count) == ([8, 5, 2], 13, 13)


def test_a_list_of_puts_ends_at_the_limit_of_bytes() -> None:
    run = load(sink := ListSink(), value_bytes=1 << 20, outstanding=500, rate=1e6)
    run._submit_and_pause()
    assert sink.lists == [16]


def test_the_puts_before_a_failure_of_the_input_are_still_sent() -> None:
    def read(_: int) -> Iterator[Item]:
        yield Item(b"k", b"v")
        raise WorkloadError("became shorter")

    run = Load(sink := ListSink(), LoadPlan(Workload("broken", 2, 2, read)))
    run._submit_and_pause()
    assert (sink.lists, run.submitted) == ([1], 1)
