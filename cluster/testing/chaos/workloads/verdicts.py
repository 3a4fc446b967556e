"""Judges the history of a workload: the form of the replies, availability, and the data type."""

from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Any, Final

from cluster.external.maelstrom.services import ErrorCode
from cluster.testing.chaos.workloads.catalog import is_file
from cluster.testing.chaos.workloads.last_reads import is_reader
from cluster.testing.chaos.workloads.messages import MALFORMED, TIMEOUT, error_name, without_code
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.own.judging import judge_by_file
from cluster.testing.chaos.workloads.remedies import WHOLE_TRANSACTION, remedy
from cluster.testing.check.anomalies import failure, with_culprits
from cluster.testing.check.budget import Budget, OutOfBudgetError
from cluster.testing.check.data_types.eventual import quantiles_ms
from cluster.testing.check.finding import Anomaly, Finding, Judgement, Topic, Verdict
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.judge import Rules, judge, undecided
from cluster.testing.check.linearizable.counterexample import Counterexample

_NAME: Final = "availability"
_OUTCOMES_MAX: Final = 4
_REFUSED: Final = (
    error_name(ErrorCode.KEY_DOES_NOT_EXIST),
    error_name(ErrorCode.PRECONDITION_FAILED),
)
_CONDITIONAL: Final = ("cas", "transfer")
"""Those errors are right answers to these requests."""


def judge_workload(
    history: History,
    options: Options,
    budget: Budget,
    *,
    final_s: float | None = None,
    has_codes: bool = True,
) -> Judgement:
    """Return all findings on a history. If the budget runs out, the data type's finding is unknown.

    The final requests begin at `final_s`. They are repeated until they succeed, so availability leaves them out,
    as it does the clients that only read.
    Only with `has_codes` do the findings speak of Maelstrom. Raises `WorkloadFileError` for a mistake in a user's workload.
    """
    replies = _replies(history)
    if replies.verdict is Verdict.FAIL and options.workload.startswith("txn-"):
        replies = replies.changed(advice=WHOLE_TRANSACTION)
    findings = [
        replies,
        _availability(history, options.availability, final_s, str if has_codes else without_code),
    ]
    try:
        if is_file(options.workload):
            judgement = judge_by_file(history, options.workload, budget)
        else:
            rules = Rules(budget, consistency=options.consistency)
            judgement = judge(history, options.model, rules)
    except OutOfBudgetError as error:
        judgement = undecided(str(error))
    culprit, of_model = None, [*judgement.findings]
    if judgement.counterexample is not None:
        culprit = next(iter(judgement.counterexample.culprits), None)
        of_model[0] = with_culprits(of_model[0], _culprits(judgement.counterexample))
    if options.workload == "lin-kv" and not history.count(Status.OK):
        of_model = [Finding("linearizable", Verdict.UNKNOWN, "nothing was answered")]
    if options.workload.startswith("txn-") and judgement.verdict is Verdict.PASS:
        findings.insert(0, _writes_read(history))

    def advised(one: Finding) -> Finding:
        blamed = None if one.culprits is None else culprit
        advice = remedy(one, history, options, culprit=blamed, has_codes=has_codes)
        return one.changed(advice=advice or one.advice)

    return replace(judgement, findings=[*map(advised, of_model), *findings])


def _culprits(found: Counterexample) -> list[Operation]:
    """Return the operations that no order explains. The write that the first contradicts comes second."""
    return [
        replace(op, result="no such key") if op.f == "read" and op.result is None else op
        for op in found.culprits
    ]


def _writes_read(history: History) -> Finding:
    """Demand a read of another transaction's write. The weak levels allow a node that stores nothing."""
    name = "writes are read"
    writers: dict[tuple[Hashable, Hashable], Operation] = {}
    for op in history.operations:
        writers |= {(key, value): op for f, key, value in _steps(op.argument) if f != "r"}
    reads = remote = 0
    for op in history.operations:
        if op.status is Status.OK:
            for f, key, value in _steps(op.result):
                values = (value if isinstance(value, tuple) else (value,)) if f == "r" else ()
                others = [
                    writers[key, one] for one in values if writers.get((key, one), op) is not op
                ]
                reads += bool(others)
                remote += any(_node_of(other) != _node_of(op) for other in others)
    if not reads:
        reason = (
            "no transaction read a write of another, so the nodes may store nothing;"
            " keep the writes between transactions"
        )
        return Finding(name, Verdict.UNKNOWN, reason)
    reason = (
        f"{reads:,} reads saw another transaction's write, {remote:,} of them through another node"
    )
    return Finding(name, Verdict.PASS, reason)


def _steps(value: Hashable) -> tuple[Any, ...]:
    return value if isinstance(value, tuple) else ()


def _node_of(op: Operation) -> str:
    return str(op.process).partition("@")[2]


def _replies(history: History) -> Finding:
    wrong = [
        Anomaly(MALFORMED, op.error.removeprefix(f"{MALFORMED}: "), [op])
        for op in history.operations
        if op.error and op.error.startswith(MALFORMED)
    ]
    if wrong:
        return failure("replies", wrong, {})
    return Finding("replies", Verdict.PASS, "every reply has the fields that its request requires")


def is_valid_refusal(f: str, error: str) -> bool:
    """Tell whether the error of an operation is a right answer to it."""
    return f in _CONDITIONAL and error.startswith(_REFUSED)


def _is_served(op: Operation) -> bool:
    return op.status is Status.OK or is_valid_refusal(op.f, op.error or "")


def _availability(
    history: History, demanded: float | None, final_s: float | None, worded: Callable[[str], str]
) -> Finding:
    """Check the share of served operations, and that each kind of operation was seen to work."""
    by_f: dict[str, list[Operation]] = {}
    for op in history.operations:
        by_f.setdefault(op.f, []).append(op)
    ordinary = [op for op in history.operations if not is_reader(op.process)]
    paced = [op for op in ordinary if not final_s or (op.call_ns or 0) < final_s * 1e9]
    unserved = [op for op in paced if not _is_served(op)]
    count = len(paced)
    share = (count - len(unserved)) / max(1, count)
    latencies = quantiles_ms(
        [
            op.ret_ns - op.call_ns
            for op in ordinary
            if _is_served(op) and op.ret_ns is not None and op.call_ns is not None
        ]
    )
    served = count - len(unserved)
    statuses = {f: dict(Counter(op.status.value for op in ops)) for f, ops in by_f.items()}
    facts = {"requests": count, "served": served, "by_f": statuses}
    # A commit belongs to its poll.
    operations = len(history.operations) - len(by_f.get("commit_offsets", ()))

    def measured(one: Finding) -> Finding:
        return one.with_facts(operations=operations, availability=share, latencies_ms=latencies)

    reason = f"{served:,} of {count:,} requests were served ({int(share * 1000) / 10:g}%)"
    if demanded is not None and share < demanded and unserved:
        text = (
            f"{reason}, but --availability demands {demanded * 100:g}%; {_errors(unserved, worded)}"
        ) + _other_counts(history, paced)
        anomaly = Anomaly("unavailable", text, unserved[:5])
        return measured(failure(_NAME, [anomaly], facts, topic=Topic.SERVICE))
    idle = {f: ops for f, ops in by_f.items() if all(op.status is not Status.OK for op in ops)}
    for f, ops in idle.items():
        if all((op.error or "").startswith(error_name(ErrorCode.NOT_SUPPORTED)) for op in ops):
            text = f"the node does not implement `{f}`"
            return measured(failure(_NAME, [Anomaly("not-supported", text, ops[:1])], facts))
    if idle or not count:
        lines = [f"no `{f}` succeeded: {_errors(ops, worded)}" for f, ops in idle.items()]
        reason, *lines = lines or ["no request was sent"]
        return measured(Finding(_NAME, Verdict.UNKNOWN, reason, lines, facts))
    if latencies:
        reason += f"; latency: median {latencies['0.5']:g} ms, maximum {latencies['1']:g} ms"
    return measured(Finding(_NAME, Verdict.PASS, reason + _other_counts(history, paced), [], facts))


def _other_counts(history: History, paced: list[Operation]) -> str:
    """Say why the served requests differ from the successful operations, which a report counts too."""
    ok, text = sum(op.status is Status.OK for op in paced), ""
    if refused := sum(map(_is_served, paced)) - ok:
        text += f"; served: {ok:,} ok and {refused:,} correctly refused"
    if others := len(history.operations) - len(paced):
        text += (
            f"; not counted: {others:,} operations of the extra readers and the final checks,"
            f" {history.count(Status.OK) - ok:,} of them ok"
        )
    return text


def other_outcomes(history: History, *, has_codes: bool = True) -> str:
    """Say what became of the operations that are not ok, the most frequent outcome first."""
    counts = Counter(
        _outcome(op, has_codes=has_codes) for op in history.operations if op.status is not Status.OK
    )
    shown = counts.most_common(_OUTCOMES_MAX)
    if rest := counts.total() - sum(count for _, count in shown):
        shown.append(("with other errors", rest))
    return ", ".join(f"{count:,} {outcome}" for outcome, count in shown)


def _outcome(op: Operation, *, has_codes: bool) -> str:
    error = (op.error or TIMEOUT).partition(":")[0]
    if _is_served(op) and op.f == "transfer":
        return "transfers that found too little money"
    if _is_served(op):
        return (
            "cas refused with error 20 or 22"
            if has_codes
            else "cas that did not find the old value"
        )
    if error == error_name(ErrorCode.NODE_NOT_FOUND):
        return "for a node that was down"
    return {TIMEOUT: "timed out", MALFORMED: "with a malformed reply"}.get(
        error, f"got {error if has_codes else without_code(error)}"
    )


def _errors(operations: list[Operation], worded: Callable[[str], str]) -> str:
    error, count = Counter(op.error or "no reply" for op in operations).most_common(1)[0]
    return f"{count:,} of {len(operations):,} ended with {worded(error)}"
