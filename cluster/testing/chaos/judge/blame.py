"""Finds the fault behind a failed check of the history. Pure.

An anomaly dates its damage: it came after the data was last known to be right, and before the answer that shows
it. The fault to blame lies in the most of these intervals. So a kill is cleared by writes that were lost after it,
and a power cut by writes that were still read after it, however near either is to the failure.

Lying in an interval is not enough, because the last fault of a run lies between every write and the final read.
A fault is named only if reads enclose it, or if it struck while the lost writes were the newest. It must
also have affected a majority or a node with the data, or have begun within a second after the data was intact. All such
faults together must explain more than half of the damage.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from cluster.emulator.faults.table import ENDING_NODES
from cluster.emulator.status.faults import CutTruth, FaultTruth, without_duration
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.workloads.last_reads import is_change
from cluster.testing.check.anomalies import final_reads
from cluster.testing.check.finding import Anomaly, Finding, Topic, Verdict
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.report.setting import node_of

WARNED: Final = "warning"
"""The kind of event for a new warning in the output of a server."""
_SPLITTING: Final = ("net-", "pause")
"""These lose data only through a failover, so they are blamed only for lost writes of their own time."""
_OF_STATE: Final = (Topic.DATA, Topic.CONVERGENCE, Topic.OWN_JUDGE)
_NO_LOSS: Final = (
    "failed-add",
    "failed-send",
    "G1a",
    "G1b",
    "internal",
    "invented",
    "unexpected",
    "unwritten",
)
"""No loss of data explains these anomalies."""
_LOSSES: Final = ("lost", "lost-write")
_UNORDERED: Final = ("stale", "not-linearizable")
_INTERVALS_MAX: Final = 1_000
"""Of more anomalies, an even sample is compared with the faults."""
_LAG_S: Final = 1.0
"""A write may be on one node alone for so long."""
_EXPLAINED_MIN: Final = 0.9
"""A split is named only if all faults together explain this share of the losses."""
_ENDED_MIN: Final = 0.5
"""Otherwise, the faults that end nodes must explain more than this share."""
_AWAY: Final = ("down", "starting", "stale", "dim", "warn")
"""The states of a node between its end and its return."""
_NAMED_MAX: Final = 3
_ENDS: Final = ("killed", "stopped", "power cut")
_REPORT_MS: Final = 1_000
"""The event for the end of a process may follow the end of its fault by so much."""


class _Interval(NamedTuple):
    """When the damage happened. A single operation tells only the end."""

    begin_s: float
    end_s: float
    is_loss: bool
    """The data is gone, and was not merely read from a node that lags."""
    written_s: float
    witness: str
    """The node that still had the data at `begin_s`; empty if that is when the write began."""
    was_read: bool
    """Whether an answer at `begin_s` was still right."""
    nodes: frozenset[str]
    """Those that are known to have had the data."""


def blame(evidence: Evidence, history: History, finding: Finding) -> Finding:
    """Return a failure with its cause, if a fault can explain it. After a power cut, its advice asks about syncs."""
    if finding.verdict is not Verdict.FAIL or finding.topic not in _OF_STATE:
        return finding
    anomalies = [one for one in finding.anomalies if one.name not in _NO_LOSS]
    if len(anomalies) == 1:
        anomalies = [_dated(anomalies[0], history)]
    sample = anomalies[:: 1 + len(anomalies) // _INTERVALS_MAX]
    reads = {(x.between[0].number, x.between[1].number): x.between for x in sample if x.between}
    narrowed = {numbers: _narrowed(*pair, history) for numbers, pair in reads.items()}
    intervals = [
        _interval(
            replace(x, between=narrowed[x.between[0].number, x.between[1].number])
            if x.between
            else x
        )
        for x in sample
    ]
    suspects, fitting = _suspects(evidence, history, intervals)
    cause, advice = finding.cause, finding.advice
    if cut := next(_losses(suspects), None):
        fault, loss = cut
        size = loss.lost_bytes
        lost = (
            f"{size:,} unsynced byte{'' if size == 1 else 's'}"
            if size
            else "an unsynced change of a file name"
        )
        at_s = evidence.at(fault.began_unix_ms)
        cause = f"The cut at {at_s:.1f} s took {lost} from {evidence.names(loss.node)}."
        if others := [one for one in suspects if one is not fault]:
            cause += f" The times also fit {listed(evidence, others)}."
        other = f" If it does, look further. {advice}" if advice else ""
        synced = "" if size else " the directory"
        advice = f"Does the node sync{synced} before it answers?{other}"
    elif missed := _missed_while_down(evidence, history, sample):
        return finding.changed(cause=missed)
    elif suspects:
        proof = _proof(suspects[0], fitting)
        cause = f"The time of the damage points to {listed(evidence, suspects)}: {proof}."
    else:
        advice = f"{advice} {_without_suspect(evidence, intervals)}".strip()
    if suspects and (count := len(fitting)) < len(intervals):
        cause += f" That explains {count:,} of {len(intervals):,} anomalies."
    return finding.changed(cause=cause, advice=advice)


def _missed_while_down(evidence: Evidence, history: History, anomalies: Sequence[Anomaly]) -> str:
    """Name the fault of the only node that lacks elements, if they were added while that node was down."""
    finals = [
        (node_of(x), set(x.result)) for x in final_reads(history)[0] if isinstance(x.result, tuple)
    ]
    somewhere = set[object]().union(*(held for _, held in finals))
    lacking = {node for node, held in finals if held != somewhere}
    writes = [x.operations[0] for x in anomalies if x.name == "lost" and not x.between]
    times = [(op.call_ns or 0) / 1e9 for op in writes if op.f == "read" or op.argument in somewhere]
    if len(lacking) != 1 or not times:
        return ""
    for fault in (one for one in evidence.faults.values() if one.strikes and _ends_node(one)):
        for node in (x for x in fault.nodes if evidence.names(x) in lacking):
            began_s, down_s = evidence.at(fault.began_unix_ms), struck_s(evidence, fault)
            later = (x for x in evidence.samples if x.at_s > down_s)
            back_s = next((x.at_s for x in later if x.states.get(node) not in _AWAY), math.inf)
            during = sum(began_s - _LAG_S <= at_s <= back_s + _LAG_S for at_s in times)
            if during >= _EXPLAINED_MIN * len(anomalies):
                return (
                    f"Only {evidence.names(node)} lacks the writes, and they date from the time that"
                    f" it was down after {listed(evidence, [fault])}."
                )
    return ""


def _dated(anomaly: Anomaly, history: History) -> Anomaly:
    """Date a key's wrong answer by the last other answer on that key."""
    if anomaly.name not in _UNORDERED or anomaly.between or not anomaly.operations:
        return anomaly
    wrong = anomaly.operations[0]
    earlier = (op for op in history.operations if op.key == wrong.key and op.ret < wrong.call)
    others = (
        op
        for op in earlier
        if op.status is Status.OK and (op.f, op.result) != (wrong.f, wrong.result)
    )
    right = max(others, key=lambda op: op.call, default=None)
    return anomaly if right is None else replace(anomaly, between=(right, wrong))


def _narrowed(right: Operation, wrong: Operation, history: History) -> tuple[Operation, Operation]:
    """One client saw elements vanish between two reads. Another client of its node may have seen that earlier."""
    if not (isinstance(right.result, tuple) and isinstance(wrong.result, tuple)):
        return right, wrong
    gone, place = set(right.result).difference(wrong.result), (wrong.f, wrong.key, node_of(wrong))
    if gone:
        for op in history.operations:
            is_alike = (
                right.ret < op.call and op.ret < wrong.ret and (op.f, op.key, node_of(op)) == place
            )
            if is_alike and isinstance(op.result, tuple) and gone.isdisjoint(op.result):
                return right, op
    return right, wrong


def _interval(anomaly: Anomaly) -> _Interval:
    operations = anomaly.between or anomaly.operations
    ends = [ns / 1e9 for op in operations if (ns := op.ret_ns or op.call_ns) is not None]
    begin_s = _first_call_s(operations)
    first = sorted(anomaly.operations, key=lambda op: op.call)[:1]
    return _Interval(
        begin_s,
        max(ends, default=math.inf),
        is_loss=anomaly.name in _LOSSES
        or (anomaly.between is not None and anomaly.name not in _UNORDERED),
        written_s=min(begin_s, _first_call_s(anomaly.operations)),
        witness=node_of(anomaly.between[0]) if anomaly.between else "",
        was_read=anomaly.between is not None,
        nodes=frozenset(map(node_of, (*first, *(anomaly.between or ())))),
    )


def _first_call_s(operations: Sequence[Operation]) -> float:
    calls = [op.call_ns / 1e9 for op in operations if op.call_ns is not None]
    return min(calls) if calls[1:] else -math.inf


def _suspects(
    evidence: Evidence, history: History, intervals: Sequence[_Interval]
) -> tuple[list[FaultTruth], list[_Interval]]:
    """Return the faults that fit the most intervals, the likeliest first, and the intervals of the first."""
    fits = []
    for fault in (one for one in evidence.faults.values() if one.strikes):
        own = [*filter(partial(_fits, evidence, fault, struck_s(evidence, fault)), intervals)]
        is_near = any(_is_near(evidence, fault, one) for one in own)
        if is_near and not _is_survived(evidence.at(fault.began_unix_ms), own, history):
            fits.append((fault, own))
    # Splits fill much of a run, so some lost writes fall into one by chance.
    damage = [one for one in intervals if one.is_loss] or intervals
    if _explained(fits, damage) < _EXPLAINED_MIN * len(damage):
        fits = [(fault, own) for fault, own in fits if _ends_node(fault)]
    if _explained(fits, damage) <= _ENDED_MIN * len(damage):
        return [], []
    most = max(len(own) for _, own in fits)
    fits = [(fault, own) for fault, own in fits if len(own) == most]
    # A write is most at risk just after it was made. Without its time, the latest cut comes first.
    is_dated = any(one.begin_s > -math.inf for one in intervals)
    fits.sort(key=lambda fit: fit[0].began_unix_ms, reverse=not is_dated)
    fits.sort(key=lambda fit: not _ends_node(fit[0]))
    return [fault for fault, _ in fits], fits[0][1]


def _explained(
    fits: Sequence[tuple[FaultTruth, list[_Interval]]], damage: Sequence[_Interval]
) -> int:
    explained = {one for _, own in fits for one in own}
    return sum(one in explained for one in damage)


def _is_near(evidence: Evidence, fault: FaultTruth, interval: _Interval) -> bool:
    """Tell whether a fault came just after the data was right, or struck a node that must have had it."""
    return (
        evidence.at(fault.began_unix_ms) <= interval.begin_s + _LAG_S
        or not interval.nodes.isdisjoint(map(evidence.names, fault.nodes))
        or 2 * len(fault.nodes) > evidence.scenario.cluster.nodes
    )


def _is_survived(began_s: float, intervals: Sequence[_Interval], history: History) -> bool:
    """A crash takes the newest writes. If those are still there, only reads can tie older ones to it."""
    if not all(one.is_loss and not one.was_read for one in intervals):
        return False
    after_s = max(one.written_s for one in intervals) + _LAG_S
    return after_s > -math.inf and any(
        after_s < (op.call_ns or 0) / 1e9 and (op.ret_ns or 0) / 1e9 < began_s
        for op in history.operations
        if op.status is Status.OK and is_change(op)
    )


def _proof(fault: FaultTruth, intervals: Sequence[_Interval]) -> str:
    if not _ends_node(fault):
        return f"writes {_dates(intervals)} are lost"
    last, end_s = max(intervals), min(one.end_s for one in intervals)
    how = "still right" if last.was_read else "written"
    return f"the data was {how} at {last.begin_s:.1f} s, and wrong at {end_s:.1f} s"


def _dates(intervals: Sequence[_Interval]) -> str:
    first, last = (f"{pick(one.written_s for one in intervals):.1f}" for pick in (min, max))
    return f"from {first} s" if first == last else f"from {first} to {last} s"


def _without_suspect(evidence: Evidence, intervals: Sequence[_Interval]) -> str:
    """Say when the lost writes were made, and quote the new warning that is nearest to the first."""
    lost = [one for one in intervals if one.is_loss and one.written_s > -math.inf]
    if not lost or not any(fault.strikes for fault in evidence.faults.values()):
        return ""
    text = f"The lost writes date {_dates(lost)}, and nothing ties them to one fault."
    times = [one.written_s for one in lost]
    warned = [(evidence.at(x.unix_ms), x.text) for x in evidence.events if x.kind == WARNED]
    first_s, last_s = min(times), max(times)
    if near := [x for x in warned if first_s - _LAG_S <= x[0] <= last_s]:
        at_s, warning = min(near, key=lambda x: abs(x[0] - first_s))
        text += f" At {at_s:.1f} s, {warning}"
    return text


def struck_s(evidence: Evidence, fault: FaultTruth) -> float:
    """Return when a fault had ended its nodes. Until then, they may acknowledge writes."""
    ends: dict[int | None, int] = {}
    for event in evidence.events:
        is_during = (
            fault.began_unix_ms <= event.unix_ms <= (fault.ended_unix_ms or math.inf) + _REPORT_MS
        )
        if is_during and event.kind in _ENDS and event.node in fault.nodes:
            ends.setdefault(event.node, event.unix_ms)
    return evidence.at(max(ends.values(), default=fault.began_unix_ms))


def _fits(evidence: Evidence, fault: FaultTruth, down_s: float, interval: _Interval) -> bool:
    began_s, begin_s = evidence.at(fault.began_unix_ms), interval.begin_s
    if began_s > interval.end_s:
        return False
    if any(_losses([fault])):
        if interval.witness and interval.witness not in map(evidence.names, fault.nodes):
            begin_s = interval.written_s  # another replica can hide the loss for some time
        if begin_s == -math.inf:
            others = (x for x in evidence.faults.values() if x.strikes and not x.own_files)
            return all(evidence.at(x.began_unix_ms) > interval.end_s for x in others)
    elif begin_s == -math.inf:
        return False  # every earlier fault would fit
    if _ends_node(fault):
        return begin_s <= down_s
    ended_s = evidence.at(fault.ended_unix_ms) if fault.ended_unix_ms else math.inf
    is_during = began_s - _LAG_S <= interval.written_s <= ended_s
    return interval.is_loss and fault.action.startswith(_SPLITTING) and is_during


def _ends_node(fault: FaultTruth) -> bool:
    return bool(fault.own_files) or fault.action in ENDING_NODES


def _losses(faults: Sequence[FaultTruth]) -> Iterator[tuple[FaultTruth, CutTruth]]:
    """Yield the power cuts that took something, each with the node that lost the most."""
    for fault in faults:
        if cuts := [cut for cut in fault.own_files if cut.lost_bytes or cut.lost_names]:
            yield fault, max(cuts, key=lambda cut: cut.lost_bytes)


def listed(evidence: Evidence, faults: Sequence[FaultTruth]) -> str:
    """Name some faults with their times."""
    named = [
        f"`{without_duration(one.text)}` at {evidence.at(one.began_unix_ms):.1f} s"
        for one in faults[:_NAMED_MAX]
    ]
    rest = len(faults) - len(named)
    return " or ".join([*named, f"{rest} more"] if rest else named)
