"""The block of one run: injects the run's fault, records the requests, and lets the cluster recover."""

import contextlib
from collections.abc import Iterator
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.requests import LOST, Request, RequestRecord
from cluster.emulator.faults.apis import api_of
from cluster.emulator.faults.table import EVENT_ACTIONS
from cluster.emulator.local import LocalCluster, run_gateway_task
from cluster.emulator.status.faults import COMPACTED_AT, NO_RACE, FaultTruth
from cluster.testing.chaos.evidence.exploration import ExplorationRecord
from cluster.testing.chaos.play.inspector import RECOVERY_S
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.attempt import NO_FAULT, Attempt, Effect
from cluster.testing.explore.idle_loop import of_service, startups_s
from cluster.testing.explore.outcomes import SILENCE_MS
from cluster.testing.explore.plan import Observed, Trial
from cluster.testing.service.runner import Outline

_IN_THE_BACKGROUND: Final = (
    "FindCoordinator",
    "InitProducerId",
    "JoinGroup",
    "SyncGroup",
    "OffsetFetch",
    "ListOffsets",
    "Fetch",
    "Watch",
)
_MOVES: Final = "client-move-leader", "client-move-coordinator"
"""They last until the run ends, because the return would be a second fault, outside the block."""


@contextlib.contextmanager
def explored_block(
    cluster: LocalCluster, run: Run, attempt: Attempt, services: Outline, *, is_given: bool
) -> Iterator[None]:
    """Run the block. `is_given` tells that the user has named the fault, and must see why it cannot be injected."""
    __tracebackhide__ = True
    record, trial = run.record, attempt.trial
    assert record is not None
    record.extend()
    fault = None if trial is None else _Injection(cluster, trial, is_given=is_given)
    if fault is not None and fault.is_of_requests:
        fault.inject()
    began_s = run.now()
    try:
        yield
        try:
            run_gateway_task(cluster, "drain")
        except CommandError as error:
            attempt.doubts.append(f"the block's last requests may be missing: {error}")
        if fault is not None and not fault.is_of_requests:
            fault.inject()
    finally:
        block_s = began_s, run.now()
        run.evidence.exploration = ExplorationRecord(block_s)
        if fault is not None:
            fault.settle()
        attempt.observed = _observed(record, block_s, cluster.spec.nodes, services)
        attempt.startups_s = startups_s(attempt.observed.block, services.starts_s)
        attempt.shortcuts = services.shortcuts
        attempt.is_cut = any(began_s < at_s < block_s[1] for at_s in record.cuts)
        if fault is not None:
            attempt.fault, attempt.effect = fault.number, fault.effect(attempt.observed)
            attempt.outlasts_silence = _outlasts_silence(attempt.observed, fault.number)


class _Injection:
    """The fault of one run, and the event that it begins while it holds a request."""

    def __init__(self, cluster: LocalCluster, trial: Trial, *, is_given: bool) -> None:
        self._cluster = cluster
        self._trial = trial
        self._is_given = is_given
        self.is_of_requests = "requests" in trial.command.options
        self.number = NO_FAULT
        self._own: FaultTruth | None = None
        self._event: FaultTruth | None = None
        self._event_action = _event_action(trial.command)

    def inject(self) -> None:
        """Begin the fault. An error is raftdeck's, and must not fail the user's test."""
        command = self._trial.command
        try:
            result = self._cluster.act(
                command.verb.name, command.selector, seed=None, **command.options
            )
        except CommandError:
            if self._is_given:
                raise
        else:
            self.number = result.fault

    def settle(self) -> None:
        """End a fault of requests, and let its event run its course."""
        if self.number == NO_FAULT:
            return
        if self.is_of_requests:
            with contextlib.suppress(CommandError):  # it has ended by itself
                self._cluster.end_fault(self.number)
        with contextlib.suppress(CommandError):  # the run's own checks report a broken cluster
            self._look()
            if last := self._event or self._own:
                _await_recovery(self._cluster, last)
            self._look()

    def _look(self) -> None:
        faults = [one for one in self._cluster.faults() if one.number >= self.number]
        self._own = next((one for one in faults if one.number == self.number), None)
        self._event = next((one for one in faults if one.action == self._event_action), None)

    def effect(self, observed: Observed) -> Effect:
        """Tell what has become of it, after `settle`."""
        if self._own is None:
            return Effect.NOT_INJECTED
        if NO_RACE in self._own.proof:
            return Effect.NO_RACE
        if self.is_of_requests and not self._own.strikes:
            return Effect.TOO_EARLY if self._came_early(observed) else Effect.MISSED
        if self._event is None and self._event_action:
            return Effect.NOT_INJECTED
        if observed.copies and self._trial.command.verb.word == "pause":
            return Effect.STRUCK  # the copy has stood still, even if it had no lease
        last, command = self._event or self._own, self._trial.command
        is_compaction = "compact" in (command.verb.word, command.options.get("event"))
        if is_compaction and COMPACTED_AT not in last.proof:
            return Effect.NOT_INJECTED
        return Effect.STRUCK if last.strikes else Effect.NOTHING_TO_HIT

    def _came_early(self, observed: Observed) -> bool:
        """A client that was made before the block sends some requests in the background, before the block or in it."""
        method = self._trial.command.options["requests"]
        count = sum(one.method == method for one in observed.earlier or ())
        is_early = method in _IN_THE_BACKGROUND and count > self._trial.earlier
        return is_early and not observed.copies


def _event_action(command: Fault) -> str:
    """Return the name of the further fault that a command begins; empty if none."""
    event = command.options.get("event")
    if command.verb.word == "pause":
        event = "expire-lease" if api_of(str(command.options["requests"])) == "etcd" else "evict"
    if event == "compact" and "Watch" in str(command.options["requests"]).split(","):
        return ""  # the fault itself compacts
    return EVENT_ACTIONS[str(event)].name if event else ""


def _await_recovery(cluster: LocalCluster, fault: FaultTruth) -> None:
    if fault.action in _MOVES:
        return
    if fault.action == "kill":
        run_gateway_task(cluster, "fence")  # no client of the block waits for the failover now
    if fault.ended_unix_ms is None and fault.left_ms is not None:
        cluster.wait_for(lambda x: all(y.number != fault.number for y in x.faults), RECOVERY_S)
    if not fault.action.startswith("client-"):
        cluster.wait_ready(RECOVERY_S)
        run_gateway_task(cluster, "update")  # or the next read fails with "leader changed"


def _observed(
    record: RequestRecord, block_s: tuple[float, float], nodes: int, services: Outline
) -> Observed:
    requests, (began_s, ended_s) = record.read(), block_s
    earlier = [x for x in requests if x.began_s < began_s and not x.fault]
    block = [x for x in requests if x.began_s <= ended_s and (x.began_s >= began_s or x.fault)]
    has_gap = any(at_s <= began_s for at_s in record.cuts)
    if services.copies:
        block = of_service(block, services.idle)
    return Observed(
        None if has_gap else earlier, block, block_s, nodes, services.copies, services.idle
    )


def _outlasts_silence(observed: Observed, fault: int) -> bool:
    def is_outlasted(lost: Request) -> bool:
        reset_s = lost.began_s + SILENCE_MS / 1000
        retries = (x for x in observed.block if x.title == lost.title and x.began_s > lost.began_s)
        return observed.block_s[1] >= reset_s and all(x.began_s >= reset_s for x in retries)

    return any(is_outlasted(x) for x in observed.block if x.fault == fault and x.outcome == LOST)
