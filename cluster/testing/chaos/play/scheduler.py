"""Decides when each client of a workload acts. It has no thread or socket, and is given its clock.

The clients share one schedule. A client that waits for an answer leaves its turns to the others. A driver runs
each phase for all clients at once: `set_up`, then `work` until `stop`, and then the phases of `ending`.
"""

import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final, TextIO

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.testing.chaos.evidence.coverage import RAISE_SETTLE
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S
from cluster.testing.chaos.scenario.expectations import Expect
from cluster.testing.chaos.workloads import workloads_for
from cluster.testing.chaos.workloads.base import (
    POLL_S,
    Client,
    EndlessError,
    Exchange,
    Pause,
    SetUpError,
    Workload,
)
from cluster.testing.chaos.workloads.last_reads import LAST_READS
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.simple import Converging
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.recorder import HistoryRecorder

Phase = Callable[[Client], Exchange]
LAG_S_MIN: Final = 2.0
"""A replica gets this long to make progress, whatever the time to settle."""
PROBES_MAX: Final = 300
"""Rounds of reads, about one a second, in which a server may catch up."""


def recorder_for(
    options: Options,
    stream: TextIO,
    clock: Callable[[], int],
    shape: type[HistoryRecorder] = HistoryRecorder,
) -> HistoryRecorder:
    """Return a recorder whose first line tells `raftdeck check` how to judge the history."""
    levels = workloads_for(options.api)[options.workload].levels
    level = options.consistency.value if levels else None
    return shape(stream, clock, options.model, consistency=level)


class Scheduler:
    """Paces a workload, and counts its operations in `evidence`. Times are seconds since the run began."""

    def __init__(self, evidence: Evidence, workload: Workload, now: Callable[[], float]) -> None:
        self.newest_write = -1.0
        """When the newest operation with an acknowledged change began."""
        self.writes_min = 0
        """Until so many changes are acknowledged, the clients do not wait for a distant turn."""
        self._evidence = evidence
        self.traffic = evidence.scenario.workload
        self._workload = workload
        self._now = workload.now = now
        workload.settle_s = self.traffic.settle_s
        workload.redelivery_s = self.traffic.redelivery_s
        self._turns = 0
        self._gaps = Random(f"{evidence.seed}/gaps")
        self._due: float | None = None
        self._starts: dict[str, int] = {}
        """By node, how often it has started."""
        self._is_stopped = self._is_held = False
        self._has_given_up = False
        self._final_end_s = math.inf
        self._final_requests = 0
        self._cut_short = ""
        """Which bound has ended the final requests."""
        has_closed_loop = workload.pace.has_closed_loop or workload.delivery.has_closed_loop
        has_requests = self.traffic.rate or has_closed_loop
        self.clients = workload.clients if has_requests else []
        evidence.model = workload.data_type if self.clients else ""
        self._note_unread(workload.has_final_phase)

    @property
    def problem(self) -> str:
        """Why a node could not be set up; empty if all were."""
        return next((client.problem for client in self.clients if client.problem), "")

    @property
    def is_stopped(self) -> bool:
        """Whether `work` is over."""
        return self._is_stopped

    @property
    def has_given_up(self) -> bool:
        """Whether the requests after `work` are left out."""
        return self._has_given_up

    def see(self, frame: ClusterFrame) -> None:
        """Learn the members, and which of them have restarted and need a new set-up."""
        self.see_starts({frame.names(part.node): part.process.starts for part in frame.nodes})
        self._workload.has_crashed = any(
            part.process.state is ProcessState.CRASHED for part in frame.nodes
        )

    def see_starts(self, starts: dict[str, int]) -> None:
        """Learn how often each member has started."""
        self._workload.members = tuple(starts)
        self._workload.has_restarts |= self._due is not None and starts != self._starts
        self._starts = starts

    def is_set_up(self, node: str) -> bool:
        """Tell whether a client has set up a node since its last start."""
        return any(x.node == node and x.prepared == self._starts.get(node, 0) for x in self.clients)

    def set_up(self, client: Client) -> Exchange:
        """Set up a client's node, once for each of its starts."""
        starts = self._starts.get(client.node, 0)
        if client.prepared != starts:
            client.problem = ""
            try:
                yield from self._workload.set_up(client)
            except SetUpError as error:
                client.problem = str(error)
            else:
                client.prepared = starts

    def work(self, client: Client) -> Exchange:
        """Perform operations until `stop`."""
        if client.number < self.traffic.concurrency:
            yield from self._take_turns(client)
        while not self._is_stopped:
            yield from self.set_up(client)
            yield from self._workload.stand_by(client)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Give out no turns meanwhile, so that the clients are free afterwards. The readers go on."""
        self._is_held = True
        try:
            yield
        finally:
            self._due, self._is_held = self._now(), False

    def stop(self) -> None:
        """Begin no further operation."""
        if not self._is_stopped:
            self._evidence.seconds = self._now()
            self._is_stopped = True

    def abandon(self) -> None:
        """Leave out all further requests, because none can be sent."""
        self.stop()
        self._has_given_up = True

    def give_up(self) -> None:
        """Leave out the final reads after a flood: the run cannot pass, and the nodes would not answer them.

        After a fault, a flood is only a warning, so the verdict needs these reads.
        """
        self._has_given_up |= not self._evidence.faults

    def ending(self, tell: Callable[[str], None], limit_s: float = math.inf) -> Iterator[Phase]:
        """Yield the phases that follow `work` and the end of all faults. Add their findings to the evidence.

        Nodes that agree at once get the time to settle too, because a late repair may still lose data.
        No final request begins more than `limit_s` after the first.
        """
        found = self._evidence.found
        expected = {step.send or step.expect for step in self._evidence.scenario.step}
        if not self.clients and expected <= {None, Expect.STRIKE}:
            found.append(
                Finding("workload", Verdict.UNKNOWN, "at rate 0 there is nothing to check")
            )
        if not self.clients or self._has_given_up:
            return
        yield self.set_up
        problem = self.problem
        if self._workload.has_final_phase:
            tell(f"The nodes get {self.traffic.settle_s:g} s to converge before the final reads.")
            yield lambda _: self._wait(self.traffic.settle_s)
        if not self._has_given_up:
            self._evidence.final_s = self._now()
            if isinstance(self._workload, Converging) and self._workload.delivery.may_lag:
                yield from self._converge(self._workload, tell)
            self._final_end_s = self._now() + limit_s
            yield lambda client: self._bounded(self._read_finally(client), limit_s)
            found += (
                [Finding("set-up", Verdict.FAIL, problem, topic=Topic.SERVICE)] if problem else []
            )
            self._note_unread(self._has_given_up and self._workload.has_final_phase)
            found += [self._unfinished()] if self._cut_short else self._workload.judge_final()

    def _bounded(self, routine: Exchange, limit_s: float) -> Exchange:
        """Pass the requests of a routine on, until a bound is reached. Its last operation then stays open."""
        try:
            request = next(routine)
            while not self._cut_short:
                if self._now() > self._final_end_s:
                    raise EndlessError(f"after {limit_s:.0f} s")
                self._final_requests += not isinstance(request, Pause)
                try:
                    reply = yield request
                except Exception as error:  # the routine records it, or raises it again
                    request = routine.throw(error)
                else:
                    request = routine.send(reply)
        except StopIteration:
            return
        except EndlessError as error:
            self._cut_short = self._cut_short or str(error)

    def _note_unread(self, is_unread: bool) -> None:
        """A run can be interrupted at any time, and its judge must not take unread data for lost."""
        if (scope := self._evidence.scope) is not None:
            scope.is_read_in_part = is_unread

    def _unfinished(self) -> Finding:
        """More final requests than all earlier ones were enough for the data, so a judge may rely on them."""
        self._note_unread(self._final_requests <= (self._evidence.sent or 0))
        return Finding(
            LAST_READS,
            Verdict.UNKNOWN,
            f"the final requests had not ended {self._cut_short}",
            advice=f"If the nodes are only slow, {RAISE_SETTLE}. Otherwise see the end of history.jsonl.",
        )

    def _converge(self, workload: Converging, tell: Callable[[str], None]) -> Iterator[Phase]:
        """Read until the nodes agree, or until no answer has changed for twice the time to settle.

        A real server may call itself ready while a replica still lags, or cannot serve reads.
        """
        seen: set[Hashable] = set()
        changed_s = self._now()
        for number in range(PROBES_MAX):
            yield workload.probe
            answers = {(name, hash(x)) for name, x in workload.probes.items() if x is not None}
            changed_s = changed_s if seen.issuperset(answers) else self._now()
            seen |= answers
            patience_s = max(2 * self.traffic.settle_s, LAG_S_MIN if answers else STEP_TIMEOUT_S)
            if (
                workload.has_converged
                or self._has_given_up
                or self._now() >= changed_s + patience_s
            ):
                break
            if not number:
                tell(
                    f"Some reads fail or lag. They get {patience_s:g} s after their last progress."
                )
            yield lambda _: self._wait(workload.pace.retry_s_max)
        unserved = workload.unserved
        served = {one.node for one in self.clients if one not in unserved}
        if silent := list(dict.fromkeys(one.node for one in unserved if one.node not in served)):
            self._evidence.notes.append(
                f"not checked, as they served no read at the end: {','.join(silent)}"
            )

    def _take_turns(self, client: Client) -> Exchange:
        due = self._next_turn(self._now())
        while not self._is_stopped:
            yield from self.set_up(client)
            if self._is_held or self._workload.rests(client):
                yield Pause(POLL_S)
                continue
            began, writes = self._now(), client.writes
            if began >= due or (self.writes_min and self._workload.writes < self.writes_min):
                self._evidence.sent = (self._evidence.sent or 0) + 1
                yield from self._workload.operate(client)
            if client.writes > writes:
                self.newest_write = max(self.newest_write, began)
            if began >= due and not self._workload.rests(client):
                due = self._next_turn(self._evidence.seconds or self._now())  # none after the end
            if (left_s := due - self._now()) > 0:
                yield Pause(min(POLL_S, left_s))

    def _next_turn(self, now: float) -> float:
        """Return when the next operation is due."""
        rate, pace = self.traffic.rate, self._workload.pace
        if not rate:
            return now
        due = now if self._due is None else self._due
        missed = max(0, int((now - pace.backlog_s - due) * rate))
        self._evidence.unsent += missed
        gap = self._gaps.uniform(1 - pace.jitter, 1 + pace.jitter)
        self._turns += 1
        self._due = (
            due + (missed + (0 if self._turns % pace.together else gap * pace.together)) / rate
        )
        every = self._workload.delivery.pair_every
        return due if every and pace.together == 1 and not self._turns % every else self._due

    def _read_finally(self, client: Client) -> Exchange:
        """Repeat the final requests while they make progress. The nodes may need an election first."""
        workload, missing, deadline, pause_s = self._workload, "", math.inf, POLL_S
        client.problem = ""  # a node that could not be set up is read too
        while self._now() < deadline and not self._has_given_up:
            yield from workload.final(client)
            before, missing = missing, workload.unconfirmed()
            if not missing or not workload.repeats_final(client):
                return
            if missing != before:
                deadline = self._now() + max(STEP_TIMEOUT_S, self.traffic.settle_s)
                pause_s = POLL_S
            pause_s = min(2 * pause_s, workload.pace.retry_s_max)
            yield from self._wait(pause_s)

    def _wait(self, seconds: float) -> Exchange:
        end = self._now() + seconds
        while (left_s := end - self._now()) > 0 and not self._has_given_up:
            yield Pause(min(10 * POLL_S, left_s))  # every client has a thread that wakes
