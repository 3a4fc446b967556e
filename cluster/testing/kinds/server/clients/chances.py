"""What a pass of lock, queue or bank needs besides its model's verdict: proof that the run had a chance to fail. Pure.

lock    for each kind of fault, a lock was granted before one, and refused to another client after its onset
queue   for each kind of fault, a value went in before one, and came out after its onset
bank    transfers overlapped each other and reads, and a final read was answered
"""

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import Final

from cluster.testing.chaos.evidence.exposure import ONSET_S, Exposure, nemesis_of
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.check.anomalies import final_reads
from cluster.testing.check.data_types.mutex import SESSION, Hold, holds_by_lock
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.check.history import FINAL, History, Operation, Status

NAME: Final = "chance to fail"
OVERLAPS_MIN: Final = 10
_REFUSALS_MIN: Final = 3
_MORE: Final = "Raise --seconds, --rate or --concurrency."
_ADVICE: Final[Mapping[tuple[str, Verdict], str]] = {
    ("mutex", Verdict.FAIL): (
        "If the server is not at fault, check that the lock lasts for `seconds` even if its connection breaks (or"
        ' else return "session"), that `release` frees only the lock of its `owner`, and that the nodes share their data.'
    ),
    ("mutex", Verdict.UNKNOWN): "The workload needs two clients or more. If the server has only one lock, add --key-count 1.",
    ("queue", Verdict.FAIL): (
        "If the server is not at fault, check the client's definite errors. If the queue waits more than 30 s before it"
        " delivers a value again, raise --settle."
    ),
    ("queue", Verdict.UNKNOWN): (
        "A dequeue without an answer may have removed a value. Give the client a method `ack` if the queue has"
        " acknowledgements, and list the errors of a node that refuses requests in `definite_errors`."
    ),
    ("bank", Verdict.FAIL): (
        "If the server is not at fault, check that `transfer` is one transaction that refuses to overdraw an account,"
        " and that `read` takes all balances from one snapshot."
    ),
}  # fmt: skip


def with_chances(judgement: Judgement, evidence: Evidence, history: History) -> Judgement:
    """Add advice to the verdict of the model. If all has passed, add the finding on the chance to fail."""
    if judgement.verdict is Verdict.PASS:
        return judgement.plus(_CHANCES[evidence.scenario.workload.kind](evidence, history))
    problems = sum(one.verdict is not Verdict.PASS for one in judgement.findings)

    def advised(one: Finding) -> Finding:
        if one.verdict is Verdict.UNKNOWN and problems > 1:  # the errors explain it better
            return one
        if (one.judge, one.verdict) == ("queue", Verdict.UNKNOWN) and not _was_emptied(history):
            return one  # the missing values may still be in the queue
        return one.changed(advice=one.advice or _ADVICE.get((one.judge, one.verdict), ""))

    return judgement.each(advised)


def _was_emptied(history: History) -> bool:
    last = (op for op in history.operations if op.f == "dequeue" and op.argument == FINAL)
    return any(op.status is Status.OK and op.result is None for op in last)


def _of_lock(evidence: Evidence, history: History) -> Finding:
    holds = [hold for lock in holds_by_lock(history) for hold in lock]
    if _ignores_names(evidence, history, holds):
        reason = (
            "the server refused free locks while another was held, so it seems to have only one"
        )
        return Finding(NAME, Verdict.UNKNOWN, reason, advice="Add --key-count 1.")
    spans = [(x.granted_ns, x.contested_ns) for x in holds if x.contested_ns is not None]
    finding = _across_faults(evidence, spans, "lock was held and then asked for")
    if finding.advice and any(hold.grant.result == SESSION for hold in holds):
        advice = "If each of these faults ends the holder's session, they cannot test the lock; choose other kinds."
        return finding.changed(advice=advice)
    return finding


def _ignores_names(evidence: Evidence, history: History, holds: Sequence[Hold]) -> bool:
    """Then a refusal may be due to another lock, and hide that this one was lost. Only the time without faults tells."""
    began = [evidence.at(fault.began_unix_ms) * 1e9 for fault in evidence.faults.values()]
    calm_ns = min(began, default=math.inf)
    early = sorted((x for x in holds if x.granted_ns < calm_ns), key=lambda x: x.granted_ns)
    if evidence.scenario.workload.key_count == 1 or any(
        second.granted_ns < first.end_ns for first, second in pairwise(early)
    ):
        return False
    taken = {hold.grant.key for hold in holds}
    asked = (op for op in history.operations if op.f == "acquire" and op.status is Status.OK)
    return sum(op.key not in taken for op in asked if (op.ret_ns or 0) < calm_ns) >= _REFUSALS_MIN


def _of_queue(evidence: Evidence, history: History) -> Finding:
    answered = [op for op in history.operations if op.status is Status.OK]
    entered = {op.argument: op.ret_ns or 0 for op in answered if op.f == "enqueue"}
    taken = (op for op in answered if op.f == "dequeue" and op.result in entered)
    spans = [(entered[op.result], op.call_ns or 0) for op in taken]
    return _across_faults(evidence, spans, "value waited in the queue")


def _across_faults(evidence: Evidence, spans: Sequence[tuple[int, int]], what: str) -> Finding:
    """`spans` has the times (ns) at which the server took on some state, and was later asked for it."""
    exposure = Exposure(evidence, ())
    struck = [fault for fault in evidence.faults.values() if exposure.has_struck(fault)]
    crossed = []
    for fault in struck:
        began_s = exposure.span(fault)[0]
        if any(x / 1e9 < began_s and began_s + ONSET_S < y / 1e9 for x, y in spans):
            crossed.append(fault)
    if missed := sorted(set(map(nemesis_of, struck)) - set(map(nemesis_of, crossed))):
        reason = f"no {what} across a fault of the kind {missed[0]}"
        return Finding(NAME, Verdict.UNKNOWN, reason, advice=_MORE)
    return Finding(NAME, Verdict.PASS, f"a {what} across {len(crossed)} of {len(struck)} faults")


def _of_bank(_: Evidence, history: History) -> Finding:
    if not final_reads(history)[0]:
        advice = "If the nodes are only slow, raise --settle."
        return Finding(NAME, Verdict.UNKNOWN, "no final read was answered", advice=advice)
    reads = transfers = 0
    running: list[Operation] = []
    for op in (x for x in history.operations if x.status is Status.OK or x.f == "transfer"):
        running = [other for other in running if other.ended > op.call]
        moving = [x for x in (*running, op) if x.f == "transfer" and x.status is Status.OK]
        reads += bool(moving) and any(x.f != op.f for x in running)
        transfers += (
            bool(moving) and op.f == "transfer" and any(_share_account(op, x) for x in running)
        )
        running.append(op)
    reason = f"a transfer overlapped a read {reads:,} times, and another on the same account {transfers:,} times"
    if min(reads, transfers) < OVERLAPS_MIN:
        reason += f"; {OVERLAPS_MIN} of each are needed"
        return Finding(NAME, Verdict.UNKNOWN, reason, advice=f"{_MORE} Or create fewer accounts.")
    return Finding(NAME, Verdict.PASS, reason)


def _share_account(one: Operation, other: Operation) -> bool:
    match one.argument, other.argument:
        case (source, target, _), (*accounts, _):
            return source in accounts or target in accounts
    return False


_CHANCES: Final[Mapping[str, Callable[[Evidence, History], Finding]]] = {
    "lock": _of_lock,
    "queue": _of_queue,
    "bank": _of_bank,
}
