"""The block of one run: injects the run's fault, records the requests, and lets the cluster recover."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.requests import LOST, Request, RequestRecord
from cluster.emulator.local import LocalCluster, run_gateway_task
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.exploration import ExplorationRecord
from cluster.testing.chaos.play.inspector import RECOVERY_S
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.attempt import Attempt, Effect
from cluster.testing.explore.outcomes import SILENCE_MS
from cluster.testing.explore.plan import Observed

_OPENINGS: Final = "FindCoordinator", "InitProducerId", "JoinGroup", "SyncGroup", "OffsetFetch", "ListOffsets", "Watch"  # fmt: skip
"""A client that was made before the block sends them in the background, before the block or in it."""
_MOVES: Final = "client-move-leader", "client-move-coordinator"
"""They last until the run ends, because the return would be a second fault, outside the block."""


@contextlib.contextmanager
def explored_block(
    cluster: LocalCluster, run: Run, attempt: Attempt, *, is_given: bool
) -> Iterator[None]:
    """Run the block. `is_given` tells that the user has named the fault, and must see why it cannot be injected."""
    __tracebackhide__ = True
    record, command = run.record, attempt.trial.command if attempt.trial else None
    assert record is not None
    record.extend()
    number = 0
    if command is not None and "requests" in command.options:
        number = _inject(cluster, command)
    began_s = run.now()
    try:
        yield
        run_gateway_task(cluster, "drain")
        if command is not None and not number:
            number = _inject_at_the_end(cluster, command, is_given=is_given)
    finally:
        block_s = began_s, run.now()
        run.evidence.exploration = ExplorationRecord(block_s)
        faults: list[FaultTruth] = []
        if command is not None and number:
            with contextlib.suppress(CommandError):  # the cluster is gone
                faults = _settle(cluster, command, number)
        attempt.fault = number or -1
        attempt.observed = _observed(record, block_s, cluster.spec.nodes)
        attempt.is_cut = any(began_s < at_s < block_s[1] for at_s in record.cuts)
        if command is not None:
            attempt.effect = _effect(command, faults, attempt.observed)
            attempt.outlasts_silence = _outlasts_silence(attempt.observed, number)


def _inject(cluster: LocalCluster, command: Fault) -> int:
    return cluster.act(command.verb.name, command.selector, seed=None, **command.options).fault


def _inject_at_the_end(cluster: LocalCluster, command: Fault, *, is_given: bool) -> int:
    try:
        return _inject(cluster, command)
    except CommandError:
        if is_given:
            raise
        return 0  # what it aims at is gone, such as a topic


def _settle(cluster: LocalCluster, command: Fault, number: int) -> list[FaultTruth]:
    """End a fault of requests, and let its event run its course. Return both, if the event has begun."""
    if "requests" in command.options:
        with contextlib.suppress(CommandError):  # it has ended by itself
            cluster.end_fault(number)
    own, *later = (one for one in cluster.faults() if one.number >= number)
    event = str(command.options.get("event", ""))
    events = [one for one in later if event and one.action.endswith(event)][:1]
    last = events[0] if events else own
    with contextlib.suppress(CommandError):  # the run's own checks report that
        _await_recovery(cluster, last)
    return [one for one in cluster.faults() if one.number in (number, last.number)]


def _await_recovery(cluster: LocalCluster, fault: FaultTruth) -> None:
    if fault.action in _MOVES:
        return
    if fault.action == "kill":
        run_gateway_task(cluster, "fence")  # no client of the block waits for the failover now
    if fault.ended_unix_ms is None and fault.left_ms is not None:
        cluster.wait_for(lambda x: all(y.number != fault.number for y in x.faults), RECOVERY_S)
    if not fault.action.startswith("client-"):
        cluster.wait_ready(RECOVERY_S)


def _observed(record: RequestRecord, block_s: tuple[float, float], nodes: int) -> Observed:
    requests, (began_s, ended_s) = record.read(), block_s
    earlier = [x for x in requests if x.began_s < began_s and not x.fault]
    block = [x for x in requests if x.began_s <= ended_s and (x.began_s >= began_s or x.fault)]
    has_gap = any(at_s <= began_s for at_s in record.cuts)
    return Observed(None if has_gap else earlier, block, block_s, nodes)


def _effect(command: Fault, faults: Sequence[FaultTruth], observed: Observed) -> Effect:
    method = command.options.get("requests")
    if method and not (faults and faults[0].strikes):
        has_come = any(one.method == method for one in observed.earlier or ())
        return Effect.TOO_EARLY if has_come and method in _OPENINGS else Effect.MISSED
    # `client before Watch compact` needs no further fault.
    lacks_event = "event" in command.options and len(faults) < 2
    if lacks_event and "compacted at" not in faults[0].proof:
        return Effect.MISSED
    return Effect.STRUCK if faults and faults[-1].strikes else Effect.NOTHING_TO_HIT


def _outlasts_silence(observed: Observed, fault: int) -> bool:
    def is_outlasted(lost: Request) -> bool:
        reset_s = lost.began_s + SILENCE_MS / 1000
        retries = (x for x in observed.block if x.title == lost.title and x.began_s > lost.began_s)
        return observed.block_s[1] >= reset_s and all(x.began_s >= reset_s for x in retries)

    return any(is_outlasted(x) for x in observed.block if x.fault == fault and x.outcome == LOST)
