"""Judges a history by the class `Model` and the function `judge` of a workload's file."""

import math
import re
from collections.abc import Callable, Generator, Hashable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import islice, pairwise
from typing import Any, Final

from cluster.testing.chaos.workloads.own.file import WorkloadFile, WorkloadFileError, read_workload
from cluster.testing.chaos.workloads.own.interface import WorkloadOperation
from cluster.testing.chaos.workloads.own.model import AFTER_CRASH, fields_of, mark_of, model_of
from cluster.testing.check.anomalies import failure
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Anomaly, Finding, Judgement, Topic, Verdict
from cluster.testing.check.formats.values import thaw
from cluster.testing.check.history import FINAL, History, Operation, Status, shown
from cluster.testing.check.linearizable.counterexample import Counterexample
from cluster.testing.check.linearizable.methods import Method, check_linearizable

NAME: Final = "judge"
PROBLEMS_MAX: Final = 100_000
"""A judge is not asked for more."""
_NAMED: Final = re.compile(r"([\w -]{1,30}): (.+)", re.DOTALL)
_RULE: Final = 'for each problem, yield a text and the operations that show it: yield "lost", op'
_MAY_EXPIRE: Final = (
    "The wrong answer came after one more crash of all nodes. If the data may expire meanwhile, let it"
    " live longer, or leave that crash out with read_only_types = [] in the workload."
)
_ALLOWED: Final = "warning: after one more crash of all nodes, an answer changed, which judge() allows after an error: {}"
_STATUSES: Final[Mapping[Status, Any]] = {
    Status.OK: "ok", Status.FAIL: "failed", Status.INFO: "unknown",
}  # fmt: skip


def judge_by_file(history: History, path: str, budget: Budget) -> Judgement:
    """Return a finding for `Model` and one for `judge`. Raises `WorkloadFileError` and OutOfBudgetError."""
    budget.check()
    file = read_workload(path)
    parts, judgement = file.parts(), Judgement()
    if parts.model is not None:
        model = model_of(file, parts.model, history.operations)
        judgement = _reworded(*check_linearizable(history, model, budget, Method.SEARCH))
    if parts.judge is not None:
        judgement = judgement.plus(_judged(file, parts.judge, history))
    if all(op.status is not Status.OK or op.result is None for op in history.operations):
        reason = "no answer had a value, so any system would pass; send reads too"
        return judgement.each(
            lambda one: (
                one.changed(verdict=Verdict.UNKNOWN, reason=reason)
                if one.verdict is Verdict.PASS
                else one
            )
        )
    return judgement


def _reworded(finding: Finding, example: Counterexample | None) -> Judgement:
    """Say what the model answers instead. Only the states tell which of a user's requests is a change."""
    if example is None or example.stuck is None or not example.stuck.next:
        return Judgement([finding], example)
    (op, why), prefix = example.stuck.next[0], example.stuck.prefix
    reason = (
        f"no order explains every answer; after the longest, {op} got {shown(op.result)}, but {why}"
    )
    changes = [two.operation for one, two in pairwise(prefix) if one.state != two.state]
    culprits = (op, *(changes or [one.operation for one in prefix[:1]])[-1:])
    text = reason if example.key is None else f"key {example.key!r}: {reason}"
    finding = finding.changed(reason=text, anomalies=[Anomaly(example.name, text, culprits)])
    if mark_of(op) == AFTER_CRASH:
        finding = finding.changed(advice=_MAY_EXPIRE)
    return Judgement([finding], replace(example, reason=reason, culprits=culprits))


def _judged(file: WorkloadFile, judge: Callable[[Any], Any], history: History) -> Finding:
    sent = [op for op in history.operations if mark_of(op) in ("", FINAL)]
    if anomalies := _anomalies(file, judge, sent):
        return failure(NAME, anomalies, {}, topic=Topic.OWN_JUDGE)
    passed = Finding(NAME, Verdict.PASS, f"it found no problem in {len(sent):,} operations")
    changed = _changed_answers(history, sent)
    later = sorted((changed.get(op.number, op) for op in sent), key=lambda op: op.call)
    # Each call gets fresh global variables.
    if not changed or not (anomalies := _anomalies(file, file.parts().judge or judge, later)):
        return passed
    with suppress(WorkloadFileError):  # a judge that cannot handle an outage allows no loss in it
        if not _anomalies(file, file.parts().judge or judge, _with_outage(later)):
            return passed.changed(notes=[_ALLOWED.format(anomalies[0].text)])
    return failure(NAME, anomalies, {}, topic=Topic.OWN_JUDGE).changed(advice=_MAY_EXPIRE)


def _anomalies(
    file: WorkloadFile, judge: Callable[[Any], Any], operations: list[Operation]
) -> list[Anomaly]:
    originals = {_for_user(file, op): op for op in operations}
    problems = islice(_problems(file, judge, list(originals)), PROBLEMS_MAX)
    return [_anomaly(file, line, problem, originals) for line, problem in problems]


def _with_outage(operations: list[Operation]) -> list[Operation]:
    """Add a failed and an unanswered read at the last crash. Only such errors can show a judge that nodes were down."""
    at, read = next((at, op) for at, op in enumerate(operations) if mark_of(op) == AFTER_CRASH)
    read = replace(read, argument=fields_of(read), ret_ns=read.call_ns, error="the node is down")
    errors = [replace(read, status=status) for status in (Status.FAIL, Status.INFO)]
    return [*operations[:at], *errors, *operations[at:]]


def _changed_answers(history: History, sent: list[Operation]) -> dict[int, Operation]:
    """By the number of a final read, return its repetition if the last crash has changed the answer."""
    later: dict[Hashable, list[Operation]] = {}
    for op in history.operations:
        if op.status is Status.OK and mark_of(op) == AFTER_CRASH:
            later.setdefault((op.f, fields_of(op)), []).append(op)
    changed = {}
    for op in (x for x in sent if x.status is Status.OK and mark_of(x)):
        again = later.get((op.f, fields_of(op)), [op])
        if all(one.result != op.result for one in again):
            own = [one for one in again if one.process == op.process]
            changed[op.number] = replace((own or again)[-1], process=op.process)
    return changed


def _for_user(file: WorkloadFile, op: Operation) -> WorkloadOperation:
    """In a history without times, the order of the events stands for them."""
    client, _, node = str(op.process).partition("@")
    fields = fields_of(op)
    if not isinstance(copy := thaw(fields) or {}, dict):
        raise file.mistake(None, f"this workload cannot have sent {op}")
    ended_s = op.ret if op.ret_ns is None else op.ret_ns / 1e9
    return WorkloadOperation(
        status=_STATUSES[op.status],
        value=thaw(op.result) if op.status is Status.OK else None,
        error=op.error,
        type=op.f,
        request={"type": op.f, **copy},
        client=client,
        node=node,
        began_s=op.call if op.call_ns is None else op.call_ns / 1e9,
        ended_s=math.inf if op.status is Status.INFO else ended_s,
        is_final=fields is not op.argument,
    )


def _problems(
    file: WorkloadFile, judge: Callable[[Any], Any], operations: list[WorkloadOperation]
) -> Iterator[tuple[int | None, object]]:
    """Yield what a judge yields or lists, each with its line. None or True would pass by accident."""
    line = file.line_of(judge)
    with file.running("judge", line):
        found = judge(operations)
    if isinstance(found, list):
        yield from ((line, problem) for problem in found)
        return
    while isinstance(generator := found, Generator):
        with file.running("judge", line):
            try:
                problem = next(generator)
            except StopIteration as end:
                if end.value is None:
                    return
                found = end.value
                break
        frame = getattr(generator, "gi_frame", None)
        yield frame.f_lineno if frame and frame.f_code.co_filename == file.path else line, problem
    raise file.mistake(line, f"judge returned {found!r:.60}; {_RULE}")


def _anomaly(
    file: WorkloadFile,
    line: int | None,
    problem: object,
    originals: Mapping[WorkloadOperation, Operation],
) -> Anomaly:
    text, *named = problem if isinstance(problem, tuple) and problem else (problem,)
    is_known = all(isinstance(one, WorkloadOperation) and one in originals for one in named)
    if not (isinstance(text, str) and text.strip() and is_known):
        raise file.mistake(line, f"judge gave {problem!r:.80}; {_RULE}")
    name, text = found.groups() if (found := _NAMED.fullmatch(text)) else ("problem", text)
    return Anomaly(name, f"{text:.500}", [originals[one] for one in named])
