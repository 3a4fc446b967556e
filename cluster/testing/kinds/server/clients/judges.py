"""Judges the history of a user's client as that of a user's nodes, but does not blame the server for the client."""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Any, Final

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import too_few_writes
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads.catalog import CLIENT_API
from cluster.testing.chaos.workloads.last_reads import CHANGES_MIN
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.anomalies import final_reads
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Topic, Verdict
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.report.setting import node_of
from cluster.testing.kinds.server.clients.calls import CALLS
from cluster.testing.kinds.server.clients.chances import with_chances

THE_CLIENT: Final = "the client"
_ELEMENTS_MAX: Final = 8
_OF_FAILED_WRITES: Final = frozenset(("failed-add", "failed-send", "G1a"))
_NOTHING_READ: Final = (
    "no client has read a write of another, so either the server stores nothing, or the client is at"
    " fault; check that it commits its writes, reads from the same place, and returns what it has read"
)
_MAY_LAG: Final = (
    "The final reads differ, and had stopped changing. If a replica may stall for longer,"
    " raise --settle."
)
_SEPARATE: Final = (
    "No node has shown a write that went through another. Test a server that does not replicate"
    " with -n 1; otherwise check that the recipe connects the nodes."
)
_TOO_DEFINITE: Final = (
    "A write took effect although the client said that it had certainly failed. Either the server"
    " applied a write that it refused, or the client takes too many errors for definite."
)


def judge_history(evidence: Evidence, history: History, budget: Budget) -> Judgement:
    """Judge the availability and the data type. After a mistake of the client, only that counts."""
    if _has_mistake(evidence):
        return Judgement()
    options = options_of(evidence.scenario, evidence.seed)
    judgement = judge_workload(history, options, budget, final_s=evidence.paced_s, has_codes=False)
    answered = [op for op in history.operations if op.status is Status.OK]
    judgement = judgement.plus(*too_few_writes(history))
    if options.workload in CALLS and (_shares_nothing(answered) or _shows_no_change(answered)):
        return Judgement([Finding(THE_CLIENT, Verdict.UNKNOWN, _NOTHING_READ, topic=Topic.CLIENT)])
    if options.api == CLIENT_API:
        return with_chances(judgement, evidence, history)

    def advised(one: Finding) -> Finding:
        if one.topic is Topic.CONVERGENCE:
            one = _with_replicas(one, history)
        if _rests_on_failed_write(one, history):
            return one.changed(advice=_TOO_DEFINITE)
        if options.workload in CALLS and _are_separate(history):
            return one.changed(advice=_SEPARATE)
        may_lag = one.topic is Topic.CONVERGENCE and _differ(history)
        return one.changed(advice=_MAY_LAG) if may_lag else one

    return judgement.each(lambda one: advised(one) if one.verdict is Verdict.FAIL else one)


def judge_nodes(evidence: Evidence, _: History, findings: list[Finding]) -> list[Finding]:
    """Return `findings`. After a mistake of the client, an empty history is not worth a word."""
    return [one for one in findings if one.topic is not Topic.HISTORY or not _has_mistake(evidence)]


def excused(evidence: Evidence, finding: Finding) -> Finding:
    """Return a failed expectation as unknown if a mistake of the client can explain it."""
    if finding.topic in (Topic.STEP, Topic.SERVICE) and _has_mistake(evidence):
        return finding.doubted("not checked, because of the client")
    return finding


def _with_replicas(finding: Finding, history: History) -> Finding:
    """Say whether the nodes differ from each other, or have all lost the same writes."""
    results = {node_of(op): op.result for op in final_reads(history)[0]}
    if len(results) < 2 or not {"lost", "wrong-sum"}.intersection(finding.counts or ()):
        return finding
    sets = {node: set(x) for node, x in sorted(results.items()) if isinstance(x, tuple)}
    somewhere = set[Hashable]().union(*sets.values())
    parts = [f"{node} lacks {_some(somewhere - x)}" for node, x in sets.items() if x != somewhere]
    if not sets and len(set(results.values())) > 1:
        parts = [f"{node} has {value}" for node, value in sorted(results.items())]
    notes = [
        f"the replicas have diverged: {'; '.join(parts)}"
        if parts
        else "the replicas agree with each other"
    ]
    added = {op.argument for op in history.operations if op.f != "read" and op.status is Status.OK}
    if gone := added - somewhere if sets else set():
        notes.append(f"lost writes: every replica lacks {_some(gone)}")
    facts = {"diverged": bool(parts), "lost_everywhere": len(gone)}
    return finding.changed(notes=[*finding.notes, *notes], facts=finding.facts | facts)


def _some(elements: set[Hashable]) -> str:
    texts = sorted((f"{x!r:.40}" for x in elements), key=lambda text: (len(text), text))
    rest = len(texts) - _ELEMENTS_MAX
    return ", ".join(texts[:_ELEMENTS_MAX]) + (f" and {rest:,} more" if rest > 0 else "")


def _differ(history: History) -> bool:
    results = (op.result for op in final_reads(history)[0])
    return len({frozenset(x) if isinstance(x, tuple) else x for x in results}) > 1


def _are_separate(history: History) -> bool:
    """Tell whether several nodes have shown sets or lists, each only with what was sent to itself."""
    sent: set[Hashable] = set()
    seen: set[tuple[str, Hashable, Hashable]] = set()
    for op in history.operations:
        node = str(op.process).partition("@")[2]
        for f, key, value in _steps(op):
            if f != "r":
                sent.add((node, key, value))
            elif op.status is Status.OK and isinstance(value, tuple):
                seen.update((node, key, one) for one in value)
    return len({node for node, _, _ in seen}) > 1 and seen <= sent


def _has_mistake(evidence: Evidence) -> bool:
    return any(one.topic is Topic.CLIENT for one in evidence.found)


def _shares_nothing(answered: Sequence[Operation]) -> bool:
    """Tell whether there are reads, and none shows a write, or only those of its own client.

    The latter is what a missing commit looks like. It counts only if a node has several clients, because
    otherwise it is also what nodes look like that do not replicate.
    """
    processes = {str(op.process) for op in answered}
    has_neighbours = len({name.partition("@")[2] for name in processes}) < len(processes)
    own: set[Hashable] = set()
    sums = Counter[Hashable]()
    has_reads = False
    for op in answered:
        for f, key, value in _steps(op):
            if f != "r":
                own.add((op.process, key, value))
                sums[op.process] += value if f == "add" and type(value) is int else 0
                continue
            has_reads = True
            for one in filter(None, value if isinstance(value, tuple) else [value]):
                is_own = (op.process, key, one) in own or one == sums[op.process]
                if not (is_own and has_neighbours):
                    return False
    return has_reads and bool(own)


def _shows_no_change(answered: Sequence[Operation]) -> bool:
    """Tell whether a queue was always empty, or a bank always had the same balances, in spite of many writes."""
    kinds = Counter(op.f for op in answered)
    if kinds["enqueue"] >= CHANGES_MIN and kinds["dequeue"]:
        return all(op.result is None for op in answered if op.f == "dequeue")
    is_bank = kinds["transfer"] >= CHANGES_MIN
    return is_bank and len({op.result for op in answered if op.f == "read"}) == 1


def _steps(op: Operation) -> Sequence[Any]:
    """Return an operation as the steps of a transaction."""
    if op.f == "txn" and isinstance(op.result, tuple):
        return op.result
    if op.f == "cas" and isinstance(op.argument, tuple):
        return [(op.f, op.key, op.argument[1])]
    if op.f == "read":
        return [("r", op.key, op.result)]
    return [(op.f, op.key, op.argument)] if op.f in ("add", "broadcast", "write") else []


def _rests_on_failed_write(finding: Finding, history: History) -> bool:
    if not _OF_FAILED_WRITES.isdisjoint(finding.counts or ()):
        return True
    failed = {
        (op.key, op.argument[1] if isinstance(op.argument, tuple) else op.argument)
        for op in history.operations
        if op.f in ("write", "cas") and op.status is Status.FAIL
    }
    reads = (op for op in history.operations if op.f == "read" and op.status is Status.OK)
    return bool(failed) and any((op.key, op.result) in failed for op in reads)
