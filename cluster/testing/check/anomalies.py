"""Turns what a check cannot explain into a finding that names the operations and their times."""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import Any, Final

from cluster.common.text.plain import printable
from cluster.testing.check import replicas
from cluster.testing.check.finding import Anomaly, Culprit, Finding, Topic, Verdict
from cluster.testing.check.history import FINAL, History, HistoryError, Operation, Status

_SHOWN_MAX: Final = 3
"""Anomalies of one name in the text; the facts count all."""
_LISTED_MAX: Final = 10
_CULPRITS_MAX: Final = 20
_EXPLAINED_LINES: Final = 6
"""A summary begins no further anomaly after so many lines."""
_VERBS: Final[dict[Hashable, str]] = {"r": "read", "read": "read", "w": "write", "append": "append"}


def failure(
    judge: str, anomalies: Sequence[Anomaly], facts: dict[str, Any], *, topic: Topic = Topic.DATA
) -> Finding:
    """Return the finding for one or more anomalies. Its reason tells of the first."""
    counts: Counter[str] = Counter()
    shown = []
    for anomaly in anomalies:
        counts[anomaly.name] += 1
        if counts[anomaly.name] <= _SHOWN_MAX:
            shown.append(anomaly)
    lines = []
    for anomaly in shown:
        lines.append(printable(f"{anomaly.name}: {anomaly.text}"))
        lines += [f"  {_timed(op)}" for op in anomaly.operations]
    more = f" (and {len(anomalies) - 1:,} more)" if len(anomalies) > 1 else ""
    found = Finding(judge, Verdict.FAIL, lines[0] + more, lines, facts, topic=topic)
    found = found.changed(anomalies=anomalies).with_facts(counts=dict(sorted(counts.items())))
    return with_culprits(found, (op for anomaly in shown for op in anomaly.operations))


def listed(judge: str, anomalies: Sequence[Anomaly], facts: dict[str, Any]) -> Finding:
    """Return the finding for anomalies whose texts name their operations: one line for each of the first."""
    first = anomalies[:_LISTED_MAX]
    lines = [anomaly.text for anomaly in first]
    found = Finding(judge, Verdict.FAIL, lines[0], lines, facts).changed(anomalies=anomalies)
    return with_culprits(found, (op for anomaly in first for op in anomaly.operations))


def with_culprits(finding: Finding, operations: Iterable[Operation]) -> Finding:
    """Return a failure with its operations and the time of the first. A report finds its messages by them."""
    ops = list({op.number: op for op in operations}.values())[:_CULPRITS_MAX]
    culprits = (Culprit(described(x), str(x.process), x.call_ns, x.ret_ns, x.line) for x in ops)
    at_s = (ops[0].ret_ns or ops[0].call_ns) / 1e9 if ops and ops[0].call_ns is not None else None
    return finding.with_facts(culprits=tuple(culprits), at_s=at_s)


def explanation(finding: Finding) -> list[str]:
    """Return the lines that a summary shows below the reason: the first anomalies, as `check` prints them."""
    if finding.judge == replicas.NAME:
        return [printable(x) for x in finding.lines[:_EXPLAINED_LINES] if x != finding.reason]
    if finding.counts is None:
        culprits = (finding.culprits or ())[:_EXPLAINED_LINES]
        return [printable(_at(one.call_ns) + one.text) for one in culprits]
    lines: list[str] = []
    for line in finding.lines:
        if len(lines) >= _EXPLAINED_LINES and not line.startswith(" "):
            break
        if lines or line not in finding.reason:
            lines.append(printable(line))
    return lines


def _at(ns: int | None) -> str:
    return "" if ns is None else f"at {ns / 1e9:.3f} s: "


def described(op: Operation) -> str:
    """Return an operation as a person reads it, safe for a terminal. A transaction is told step by step."""
    is_ok = op.status is Status.OK
    steps = _steps(op.result if is_ok else op.argument)
    if not steps or (op.f != "txn" and op.f not in _VERBS):
        return printable(str(op))
    words = [
        f"{verb} {key} {_value(value)}"
        if verb != "read"
        else f"read {key}" + (f" → {_value(value)}" if is_ok else "")
        for verb, key, value in steps
    ]
    where = f", line {op.line}" if op.line else ""
    end = {Status.OK: "", Status.FAIL: ", failed", Status.INFO: ", outcome unknown"}[op.status]
    return printable(f"T{op.number} [{', '.join(words)}] (process {op.process}{where}{end})")


def _steps(value: Hashable) -> list[tuple[str, Hashable, Hashable]]:
    """Return the steps of a transaction; none for any other value."""
    found = []
    if isinstance(value, tuple):
        for step in value:
            match step:
                case (str(f), key, item) if verb := _VERBS.get(f.removeprefix(":")):
                    found.append((verb, key, item))
                case _:
                    return []
    return found


def _value(value: Hashable) -> str:
    if isinstance(value, tuple):
        return f"[{' '.join(map(_value, value if len(value) <= 8 else ('…', *value[-7:])))}]"
    return "nil" if value is None else f"{value!s:.60}"


def changed_steps(op: Operation) -> str | None:
    """Say how the answer of a committed transaction departs from its request; None if it does not."""
    asked, answered = _steps(op.argument), _steps(op.result)
    reported = set(answered)
    for verb, key, value in asked:
        if verb != "read" and value is not None and (verb, key, value) not in reported:
            return f"was asked to {verb} {_value(value)} to {key}, but its answer lacks that step"
    if asked and _verbs_by_key(asked) != _verbs_by_key(answered):
        steps = ", ".join(f"{verb} {key}" for verb, key, _ in asked)
        return f"was asked to [{steps:.200}], but its answer has other steps"
    return None


def _verbs_by_key(steps: list[tuple[str, Hashable, Hashable]]) -> dict[Hashable, list[str]]:
    """The order of steps on different keys changes no answer."""
    found: dict[Hashable, list[str]] = {}
    for verb, key, _ in steps:
        found.setdefault(key, []).append(verb)
    return found


def _timed(op: Operation) -> str:
    if op.call_ns is None:
        return described(op)
    end = "" if op.ret_ns is None else f" to {op.ret_ns / 1e9:.3f}"
    return f"{op.call_ns / 1e9:.3f}{end} s: {described(op)}"


def require_functions(history: History, model: str, *functions: str) -> None:
    """Raise HistoryError for the first operation that a model does not have."""
    for op in history.operations:
        if op.f not in functions:
            raise HistoryError(
                op.line,
                f"{op.f!r} is not an operation of model {model}, which supports"
                f" {', '.join(functions)}; choose another --model",
            )


def final_reads(history: History) -> tuple[list[Operation], list[Hashable]]:
    """Return the final reads that were answered, and the processes that tried one in vain."""
    tried = [op for op in history.operations if op.f == "read" and op.argument == FINAL]
    answered = [op for op in tried if op.status is Status.OK]
    heard = {op.process for op in answered}
    return answered, list(dict.fromkeys(op.process for op in tried if op.process not in heard))


def unconverged(reads: Sequence[Operation], silent: Sequence[Hashable]) -> str | None:
    """Return why the result of `final_reads` does not show that all nodes agree, or None if it can."""
    if silent:
        return f"no final read of {', '.join(map(str, silent))} was answered"
    return None if reads else f"there is no final read (one that is invoked with {FINAL!r})"
