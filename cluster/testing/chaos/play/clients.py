"""Runs a workload in real time: each client of the `Scheduler` gets a thread, and a `Transport` sends its requests."""

import math
import secrets
import threading
import time
from abc import abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any, Final, TextIO, override

from cluster.common.closing import Closing
from cluster.common.exits import UsageError
from cluster.emulator.load.workload import WorkloadError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.traffic import ClientFigures
from cluster.testing.chaos.evidence.attempts import Attempt, AttemptRecorder
from cluster.testing.chaos.evidence.coverage import RAISE_SETTLE
from cluster.testing.chaos.evidence.exposure import Exposure
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.client_figures import ClientMeter
from cluster.testing.chaos.play.every_node import EveryNode
from cluster.testing.chaos.play.last_writes import LastWrites
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S
from cluster.testing.chaos.play.readers import Readers
from cluster.testing.chaos.play.scheduler import Phase, Scheduler, recorder_for
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import workloads_for
from cluster.testing.chaos.workloads.base import POLL_S, Client, Delivery, Pause, Workload, drive
from cluster.testing.chaos.workloads.catalog import short_name
from cluster.testing.chaos.workloads.last_reads import CHANGES_MIN, LAST_READS
from cluster.testing.chaos.workloads.messages import MessageWorkload
from cluster.testing.chaos.workloads.own.sending import OwnWorkload
from cluster.testing.chaos.workloads.store import StoreWorkload
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.recorder import HistoryRecorder
from wal.common.system.clock import monotonic_ns

FINAL_S: Final = 30.0
"""The final requests get this long, plus twice the time of the run, plus three times the time to settle."""
_NOT_REREAD: Final = (
    "no read could be repeated across a crash of all nodes; if the workload overwrites its data, a loss may"
    " be hidden, so let `final` read it before any change, and name that request in read_only_types"
)


class Transport(Closing):
    """Carries requests to the nodes. Each client calls it from its own thread."""

    nodes: tuple[str, ...] = ()
    """The nodes that serve clients, if not all do."""
    delivery: Delivery = Delivery()
    problem: str = ""
    """Why it can carry no further request. That ends the run, and its inspector reports it."""

    @abstractmethod
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """Send a request, and wait for its reply."""

    def prepare(self, client: Client) -> None:
        """Connect a client before its first request, if that takes long or may be impossible during a fault."""

    def begin_final(self) -> None:
        """Prepare for the final requests, which may read everything that the run has written."""

    def cancel(self) -> None:
        """End the open calls early, if that is possible. `close` follows when they have returned."""


class Clients(Closing):
    """A running workload. It writes the history to `stream`. The caller closes that and the transport."""

    def __init__(
        self, evidence: Evidence, transport: Transport, stream: TextIO, began_ns: int
    ) -> None:
        """Times count from `began_ns` (monotonic). Raises `UsageError`.

        Without `evidence.scope` it is a load that nobody judges, which has no readers and keeps no attempts.
        """
        self._evidence = evidence
        self._transport = transport
        self._began_ns = began_ns
        self.prefix = f"test-{secrets.token_hex(4)}/".encode()
        options = replace(options_of(evidence.scenario, evidence.seed), prefix=self.prefix)
        options = replace(options, nodes=transport.nodes or options.nodes)
        shape = AttemptRecorder if evidence.scope else HistoryRecorder
        recorder = recorder_for(options, stream, lambda: monotonic_ns() - began_ns, shape)
        self._attempts = recorder.attempts if isinstance(recorder, AttemptRecorder) else []
        try:
            workload = workloads_for(options.api)[options.workload](options, recorder)
        except WorkloadError as error:
            raise UsageError(str(error)) from None
        self._workload = workload
        workload.delivery = transport.delivery
        self.scheduler = Scheduler(evidence, workload, self.now)
        self._readers: Readers | None = None
        if (scope := evidence.scope) is not None and self.scheduler.clients:
            scope.nodes = list(options.nodes) if workload.asks_each_node else []
            scope.kinds, scope.reads = list(workload.kinds), sorted(workload.reads)
            if isinstance(workload, MessageWorkload):
                self._readers = Readers(evidence, workload, self.scheduler, self._attempts)
        self._meter = ClientMeter(short_name(options.workload), options.nodes, self._attempts)
        self._lock = threading.Lock()
        """Only one thread at a time runs the code of the workload."""
        self._is_closed = self._has_raised = False
        self._threads: list[Future[None]] = []
        self._pool = ThreadPoolExecutor(len(workload.clients) + len(options.nodes), "workload")

    def now(self) -> float:
        """Return the seconds since the run began."""
        return (monotonic_ns() - self._began_ns) / 1e9

    @property
    def writes(self) -> int:
        """The acknowledged changes."""
        return self._workload.writes

    @property
    def has_missed_write(self) -> bool:
        """Whether a read has provably lacked an acknowledged write."""
        return isinstance(self._workload, StoreWorkload) and self._workload.has_missed_write

    @property
    def has_steady_readers(self) -> bool:
        """Whether each node is read all the time."""
        return self._readers is not None and self._readers.are_steady

    def attempts(self) -> Sequence[Attempt]:
        """Return the operations that have begun."""
        return self._attempts[:]

    def figures(self) -> ClientFigures:
        """Return what the history holds now, for the dashboard."""
        with self._lock:
            return self._meter.read(self.now())

    @property
    def is_broken(self) -> bool:
        """Whether the transport has a `problem`, or a thread has raised what `finish` will raise."""
        return self._has_raised or bool(self._transport.problem)

    def start(self, frame: ClusterFrame, *, expects_faults: bool = True) -> str:
        """Set up every node, and begin. Return why a node could not be set up; empty if all were."""
        self.scheduler.see(frame)
        self._begin(self.scheduler.set_up)
        self._join()
        problem = self.scheduler.problem
        self._begin(self.scheduler.work)
        if (readers := self._readers) is not None:
            prepares = expects_faults and readers.are_steady
            self._threads += [
                self._pool.submit(self._drive, readers.work, x, prepares=prepares)
                for x in readers.clients
            ]
        return problem

    def await_writes(self) -> bool:
        """Wait for enough changes for a verdict. Tell whether the nodes took them."""
        self.scheduler.writes_min = CHANGES_MIN
        writes, deadline = -1, math.inf
        while self.writes < CHANGES_MIN and self.now() < deadline and not self.is_broken:
            if writes != self._workload.writes:
                writes, deadline = self._workload.writes, self.now() + STEP_TIMEOUT_S
            time.sleep(POLL_S)
        self.scheduler.writes_min = 0
        return self._workload.writes >= CHANGES_MIN

    def finish(
        self,
        tell: Callable[[str], None] = lambda _: None,
        *,
        has_failed: Callable[[], bool] = lambda: False,
    ) -> None:
        """After the end of all faults, stop and make the final requests. Raises what a thread has raised."""
        self.scheduler.stop()
        self._join()
        self._abandon_if(has_failed)
        if self.is_broken:
            self.scheduler.abandon()
        evidence, every = self._evidence, None
        evidence.notes += self._readers.notes() if self._readers else []
        if evidence.scope and evidence.scope.healed_s is not None and self.scheduler.clients:
            faults = list(map(Exposure(evidence, ()).span, [*evidence.faults.values()]))
            last = LastWrites(self.scheduler, self._workload, self._attempts, self.now, faults)
            self._begin(last.work)
            self._join()
            evidence.found += last.judge()
            if last.excuse:
                evidence.scope.are_writes_over = True
                evidence.notes.append(f"no write succeeded after the last fault: {last.excuse}")
            every = self._await_every_node()
            self._abandon_if(has_failed)
        limit_s = FINAL_S + 2 * evidence.seconds + 3 * evidence.scenario.workload.settle_s
        limit_s += self._workload.final_wait_s
        self._transport.begin_final()
        for phase in self.scheduler.ending(tell, limit_s):
            self._begin(phase)
            self._join()
        evidence.found += every.judge_final_reads() if every else ()

    def read_across(self, crash: Callable[[], bool]) -> None:
        """After `finish`, repeat the reads of a user's workload across a crash. That tells whether the nodes run again."""
        if not isinstance(self._workload, OwnWorkload) or self.scheduler.has_given_up:
            return
        rereads = self._workload.rereads()
        self._begin(rereads.before_crash)
        self._join()
        if not rereads.expected:
            self._evidence.notes.append(_NOT_REREAD)
        elif crash():
            self._begin(rereads.after_crash)
            self._join()
            if rereads.unanswered:
                reason = f"after the last crash, no node answered {rereads.unanswered} of the reads"
                advice = f"If the nodes are only slow, {RAISE_SETTLE}."
                self._evidence.found.append(
                    Finding(LAST_READS, Verdict.UNKNOWN, reason, advice=advice)
                )

    @override
    def close(self) -> None:
        """End the threads."""
        self.scheduler.stop()
        self._is_closed = True
        self._transport.cancel()
        self._pool.shutdown()

    def _abandon_if(self, has_failed: Callable[[], bool]) -> None:
        if not self.scheduler.has_given_up and has_failed():
            self.scheduler.abandon()
            self._evidence.notes.append("not checked: the final reads, because the run had failed")

    def _await_every_node(self) -> EveryNode | None:
        """With the other workloads, the inspector asks each node for its state."""
        if not isinstance(self._workload, MessageWorkload):
            return None
        every = EveryNode(self._evidence, self.scheduler, self._workload, self._attempts)
        self._begin(every.work)
        self._join()
        self._evidence.found += every.judge()
        self._evidence.notes += every.notes()
        return every

    def _begin(self, phase: Phase) -> None:
        self._threads = [self._pool.submit(self._drive, phase, x) for x in self.scheduler.clients]

    def _drive(self, phase: Phase, client: Client, *, prepares: bool = False) -> None:
        try:
            if prepares:
                self._transport.prepare(client)
            drive(phase(client), partial(self._call, client), self._lock)
        except Exception:
            self._has_raised = True
            raise

    def _join(self) -> None:
        for thread in self._threads:
            thread.result()

    def _call(self, client: Client, request: object) -> object:
        if self._is_closed:
            raise CancelledError
        if self.is_broken:
            self.scheduler.abandon()
        if isinstance(request, Pause):
            time.sleep(request.seconds)
            return None
        return self._transport.call(self._workload, client, request)
