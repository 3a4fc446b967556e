"""Collects the nodes' notes about their messages, and answers the control verb `messages`. Main thread.

A *note* records that a node has sent or received a message, and a *report* is a batch of notes. *Rare* messages, such
as votes, are always noted. A *gap* in the log marks a time for which notes are missing.

The *frequent* ones (appends, heartbeats, syncs) are noted only during a lease, which a reader renews with each request.
The supervisor passes the lease on to every node once a second, so it also reaches nodes that have restarted.

Statuses have priority over notes. Matching notes is the supervisor's most expensive work, so reports wait in a
queue, and each turn gives them a slice of time. If they wait too long, only their rare notes are kept, and a gap marks
the others. Even reading them costs time, so the nodes then pause their frequent notes.
"""

import time
from collections import deque
from collections.abc import Callable, Generator, Mapping
from math import inf
from typing import Any, Final, NamedTuple

import msgspec

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.message_log import REPORT_TIMEOUT_US, Describe, MessageLog
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.raft_messages import describe as describe_raft
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.protocol import GetMessages, MessagePage
from node.system import cluster_time
from node.tracing.messages import Report, thinned
from wal.common.quantities import MS, SECOND

RENEW_NS: Final = SECOND
STEP_NS: Final = 20 * MS
EXPIRE_NS: Final = 200 * MS
FRESH_NS: Final = 2 * SECOND
"""How long a fresh answer waits for a running node's report."""
LEASE_MS_MAX: Final = 3_600_000
FAULTS_NAMED_MAX: Final = 256
SLICE_NS: Final = 20 * MS
WAIT_NS_MAX: Final = SECOND
"""Half of `REPORT_TIMEOUT_US`. It also bounds the queue: a node sends 2,500 notes a second, or 1 MB."""
PAUSE_NS: Final = 3 * SECOND
REST_FACTOR: Final = 9
"""During a pause and as long after it, a slice is followed by a rest that is so many times longer. Matching, serving and recording
cost several times as much as the slice itself."""
BACKLOG_NOTES_MIN: Final = 1_024
"""A shorter queue is never thinned, so a slow or held cluster loses no note."""


class _QueuedReport(NamedTuple):
    """A node's report that waits to enter the log."""

    arrived_ns: int
    node: int
    offset_ns: int
    """Unix time minus the node's monotonic clock."""
    report: Report


class _Renewal(NamedTuple):
    """The last renewal of the lease that a node was sent."""

    pid: int | None
    sent_ns: int


class MessageCollector:
    """Builds the log of the messages between the nodes from the nodes' reports."""

    def __init__(
        self,
        processes: Mapping[int, NodeProcess],
        tell: Callable[[int, str, Mapping[str, Any]], bool],
        faults: Callable[[int], list[FaultTruth]],
        describe: Describe = describe_raft,
        *,
        on_rare: Callable[[MessageRecord], None] = lambda _: None,
    ) -> None:
        """`tell` sends a request to a node, if it can. `faults` returns the faults since a time.

        `on_rare` gets the record of each rare message, such as a vote.
        """
        self.log = MessageLog(self._fault_text, describe, on_rare)
        self.backlog = 0
        """The number of notes that wait for `step`."""
        self._processes = processes
        self._tell = tell
        self._faults = faults
        self._fault_texts: dict[int, str] = {}
        self._reports: deque[_QueuedReport] = deque()
        self._lease_ns = 0
        """When the readers' lease ends."""
        self._told: dict[int, _Renewal] = {}
        """By node: the last renewal of the lease. Clearing this makes the next `step` renew all leases."""
        self._offset_ns = cluster_time.unix_ns() - time.monotonic_ns()
        """Unix time minus our monotonic clock."""
        self._step_ns = 0
        """When `step` next renews leases and matches notes."""
        self._next_expiry_ns = 0
        """When `step` next closes the messages whose arrival nobody will report."""
        self._resting_until_ns = 0
        """Until this time, only reports that have waited too long are logged."""
        self._paused_until_ns = 0
        """Until this time, the nodes note only rare messages."""

    @property
    def is_watched(self) -> bool:
        """Whether a reader's lease runs."""
        return time.monotonic_ns() < self._lease_ns

    @property
    def has_work(self) -> bool:
        """Whether the next `step` should come at once."""
        return bool(self._reports) and time.monotonic_ns() >= self._resting_until_ns

    def take(self, node: int, payload: object) -> None:
        """Queue a node's report."""
        try:
            report = msgspec.convert(payload, Report)
        except msgspec.ValidationError as error:
            self.log.gap(node, self._now_us(), f"sent notes that cannot be read: {error}")
            return
        offset_ns = self._offset_ns - self._processes[node].home.clock_ahead_ns
        self._reports.append(_QueuedReport(time.monotonic_ns(), node, offset_ns, report))
        self.backlog += len(report.notes)

    def _log_reports(self, until_ns: float) -> None:
        """Move queued reports to the log until the time `until_ns`.

        A report that has waited too long moves even after that time, but only with its rare notes.
        """
        while self._reports:
            now = time.monotonic_ns()
            queued = self._reports[0]
            is_late = now - queued.arrived_ns > WAIT_NS_MAX and self.backlog > BACKLOG_NOTES_MIN
            if now > until_ns and not is_late:
                return
            self._reports.popleft()
            self.backlog -= len(queued.report.notes)
            report = queued.report
            if is_late:
                self._pause_frequent_notes(now)
                report = thinned(report)
            self.log.take(queued.node, report, queued.offset_ns)

    def _pause_frequent_notes(self, now: int) -> None:
        """Make the nodes note only rare messages for `PAUSE_NS`, and mark that gap in the log."""
        if now < self._paused_until_ns:
            return
        self._paused_until_ns = now + PAUSE_NS
        self._told.clear()  # the next renewal, which is now due, announces the pause
        for process in filter(_runs, self._processes.values()):
            words = f"notes only rare messages for {PAUSE_NS // SECOND} s: the supervisor is busy"
            self.log.gap(process.node, self._now_us(), words)

    def ended(self, process: NodeProcess, names: NodeNames = NUMBERED) -> None:
        """Log the queued reports, then a process's end. Unless it stopped cleanly, mark a gap for its last notes."""
        self._log_reports(inf)
        node = process.node
        state = process.state
        how = "crashed" if state is ProcessState.CRASHED else f"was {state.value}"
        self.log.ended(node, self._now_us(), f"{names(node)} {how}")
        if state is not ProcessState.STOPPED:
            self.log.gap(node, self._now_us(), f"{how}; its last notes may be missing")

    def step(self) -> None:
        """Log queued reports, renew the nodes' leases, and decide which messages were delivered or lost."""
        now = time.monotonic_ns()
        self._work_off_backlog(now)
        if now < self._step_ns:
            return
        self._step_ns = now + STEP_NS
        offset_ns = cluster_time.unix_ns() - now
        if abs(offset_ns - self._offset_ns) > SECOND:
            self._offset_ns = offset_ns  # the clocks jumped apart, as after a suspend
        for process in self._processes.values():
            if process.alive:
                self.log.started(process.node, self._now_us())
            if _runs(process):
                self._renew_lease(process, now)
        self.log.match(self._now_us())
        if now >= self._next_expiry_ns:
            self._next_expiry_ns = now + EXPIRE_NS
            self.log.expire(self._now_us())

    def _work_off_backlog(self, now: int) -> None:
        """Log queued reports for one slice of time. An overloaded supervisor rests after each slice."""
        if now < self._resting_until_ns:
            self._log_reports(until_ns=-inf)  # only the late ones
            return
        self._log_reports(until_ns=now + SLICE_NS)
        # A pause of the frequent notes is the sign of overload. It counts until `PAUSE_NS` after its end.
        has_paused_lately = self._paused_until_ns > max(0, now - PAUSE_NS)
        if has_paused_lately:
            spent_ns = time.monotonic_ns() - now
            self._resting_until_ns = now + min(WAIT_NS_MAX, (1 + REST_FACTOR) * spent_ns)

    def _renew_lease(self, process: NodeProcess, now: int) -> None:
        """Tell a node how long to note its frequent messages, unless its process was told recently."""
        last = self._told.get(process.node, _Renewal(None, 0))
        if last.pid == process.pid and now < last.sent_ns + RENEW_NS:
            return
        is_paused = now < self._paused_until_ns
        watch_ns = 0 if is_paused else max(0, self._lease_ns - now)
        if self._tell(process.node, "messages", {"watch_ns": watch_ns}):
            self._told[process.node] = _Renewal(process.pid, now)

    def close(self) -> None:
        """Decide for the recording whether the last messages were delivered. No further report will come."""
        self._log_reports(inf)
        # Act as if the wait for further reports had timed out, so that no message stays undecided.
        later_us = self._now_us() + REPORT_TIMEOUT_US
        self.log.match(later_us + 1)
        self.log.expire(later_us)

    def serve(self, request: GetMessages) -> Generator[None, None, MessagePage]:
        """Return the records that changed after the version `since`, and extend the lease to `watch_ms`.

        With `fresh`, first send the lease to every running node, and wait up to `FRESH_NS` for its next report.
        """
        watch_ms = request.watch_ms
        if not 0 <= watch_ms <= LEASE_MS_MAX:
            raise UsageError(f"messages can be watched for 0 to {LEASE_MS_MAX // 1000} s at a time")
        now, asked_us, is_fresh = time.monotonic_ns(), self._now_us(), request.fresh
        # Tell the nodes at once if their reports are needed now, or if the old lease ends before the next renewal.
        if is_fresh or (watch_ms and self._lease_ns < now + RENEW_NS):
            self._told.clear()
            self._step_ns = 0
        self._lease_ns = max(self._lease_ns, now + watch_ms * MS)
        self.step()
        while is_fresh and time.monotonic_ns() < now + FRESH_NS and self._awaits(asked_us):
            yield
        self.log.match(self._now_us())
        records, version = self.log.since(request.since)
        more = version < self.log.version
        return MessagePage(records, version, more)

    def _awaits(self, since_us: int) -> bool:
        """Tell whether a running node has not yet reported its messages up to `since_us`."""
        return any(
            _runs(process) and self.log.reported_us.get(node, 0) < since_us
            for node, process in self._processes.items()
        )

    def _now_us(self) -> int:
        """Return the Unix time in microseconds."""
        return (time.monotonic_ns() + self._offset_ns) // 1000

    def _fault_text(self, number: int) -> str:
        """Return the description of the fault with this number, from a bounded cache. The number 0 means no fault."""
        if number not in self._fault_texts:
            if len(self._fault_texts) > FAULTS_NAMED_MAX:
                self._fault_texts.clear()
            self._fault_texts[number] = f"fault {number}" if number else ""
            self._fault_texts |= {fault.number: fault.text for fault in self._faults(0)}
        return self._fault_texts[number]


def _runs(process: NodeProcess) -> bool:
    return process.state is ProcessState.RUNNING
