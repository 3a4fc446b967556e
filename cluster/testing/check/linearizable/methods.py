"""Decides whether a history is linearizable, key by key, with the fastest method that applies.

A history is linearizable exactly if the history of each key is (Herlihy and Wing 1990, locality).
So each key is decided by itself:

* `witness`: by the committed order, if the answers tell it
* `zones`: if no value of a register is written twice
* `wgl`: by search, in all other cases

All searches share the budget. Each gets a short time slice first and a longer one later, so a hard
key does not hide a key that fails at once.
"""

import contextlib
from collections import Counter
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any, Final

from cluster.testing.check.budget import Budget, OutOfBudgetError
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.formats.values import thaw
from cluster.testing.check.history import READS, History, Operation
from cluster.testing.check.linearizable.counterexample import Counterexample
from cluster.testing.check.linearizable.models import Model, RegisterModel
from cluster.testing.check.linearizable.proofs import find_proof
from cluster.testing.check.linearizable.refusals import wrong_refusal
from cluster.testing.check.linearizable.wgl import Explainer, Search, Stuck
from cluster.testing.check.linearizable.witness import check_witness, has_positions
from cluster.testing.check.linearizable.zones import applies, check_zones

NAME: Final = "linearizable"
_SLICE: Final = 4_000
"""Steps of the first slice, about 20 ms. Each round takes four times as many."""
_EXPLAIN_STEPS: Final = 200_000
"""How long to search for the longest order, once the verdict is known."""
_SHOWN_MAX: Final = 12
"""Operations of the longest order in the text. The picture shows more."""


class UndecidedError(Exception):
    """The chosen method cannot decide a key."""


class OpenOutcomesError(UndecidedError):
    """The committed order does not explain the answers, but operations of unknown outcome might."""


class Method(Enum):
    """How to decide linearizability: the values of `--by`."""

    AUTO = "auto"
    WITNESS = "witness"
    """By the committed order only. Fails if it does not explain the answers."""
    ZONES = "zones"
    SEARCH = "wgl"


@dataclass(slots=True)
class _Judging:
    """The state of one check."""

    model: type[Model]
    budget: Budget
    method: Method
    methods: Counter[str] = field(default_factory=Counter)
    searches: list[tuple[Hashable, Search]] = field(default_factory=list)
    doubts: list[UndecidedError] = field(default_factory=list)
    """Why some keys are undecided without a search."""
    steps: int = 0
    notes: list[str] = field(default_factory=list)


def check_linearizable(
    history: History, model: type[Model], budget: Budget, method: Method = Method.AUTO
) -> tuple[Finding, Counterexample | None]:
    """Check a history. Raises HistoryError for an operation that the model does not have."""
    judging = _Judging(model, budget, method)
    keys = history.by_key()
    try:
        found = _decide(judging, keys)
    except (OutOfBudgetError, UndecidedError) as error:
        decided = judging.methods["witness"] + judging.methods["zones"]
        decided += sum(search.order is not None for _, search in judging.searches)
        reason = f"{error}; {len(keys) - decided} of {len(keys)} keys are undecided"
        finding = Finding(NAME, Verdict.UNKNOWN, reason)
        counterexample = None
    else:
        counterexample = _refused(keys, model) if found is None else _with_proof(found, model)
        finding = _finding(keys, counterexample)
    lines, facts = [*finding.lines, *judging.notes], _facts(judging, len(keys), counterexample)
    if judging.doubts and all(isinstance(doubt, OpenOutcomesError) for doubt in judging.doubts):
        finding = finding.with_facts(open_outcomes=len(judging.doubts))
    return finding.changed(lines=lines, facts=facts | finding.facts), counterexample


def _refused(keys: dict[Hashable, list[Operation]], model: type[Model]) -> Counterexample | None:
    """The methods leave out every operation that has failed."""
    if issubclass(model, RegisterModel):
        for key, operations in keys.items():
            if (proof := wrong_refusal(operations)) is not None:
                return Counterexample(
                    key, operations, proof.reason, proof.operations, name=proof.name
                )
    return None


def _decide(judging: _Judging, keys: dict[Hashable, list[Operation]]) -> Counterexample | None:
    for key, operations in keys.items():
        try:
            found = _decide_quickly(judging, key, operations)
        except UndecidedError as error:  # continue: another key may certainly fail
            judging.doubts.append(error)
            continue
        if found is not None:
            return found
    found = _search(judging)
    if found is None and judging.doubts:
        raise judging.doubts[0]
    return found


def _decide_quickly(
    judging: _Judging, key: Hashable, operations: list[Operation]
) -> Counterexample | None:
    """Decide one key without a search, or prepare a search."""
    method, model = judging.method, judging.model
    if method is Method.WITNESS or (method is Method.AUTO and has_positions(operations)):
        if has_positions(operations):
            complaint = check_witness(operations, model)
            if complaint is None:
                judging.methods["witness"] += 1
                return None
            if method is Method.WITNESS and not complaint.complete:
                raise OpenOutcomesError(
                    f"key {key!r}: {complaint.reason}; operations of unknown outcome may explain"
                    " it, so search for an order with --by wgl"
                )
            if method is Method.WITNESS:
                reason = f"the committed order does not explain it: {complaint.reason}"
                return Counterexample(key, operations, reason, complaint.operations)
            judging.notes.append(f"key {key!r}: not in the committed order: {complaint.reason}")
        else:
            raise UndecidedError(f"key {key!r}: its answers contain no position in a log")
    is_register = issubclass(model, RegisterModel)
    if method in (Method.AUTO, Method.ZONES) and is_register and applies(operations):
        for operation in operations:
            model.action(operation)
        clash = check_zones(operations)
        judging.methods["zones"] += 1
        if clash is None:
            return None
        stuck = _explain(judging, operations)
        return Counterexample(key, operations, clash.reason, clash.operations, stuck)
    if method is Method.ZONES:
        raise UndecidedError(
            f"key {key!r}: the method zones needs reads and writes only, and no value written twice"
        )
    judging.searches.append((key, Search(operations, model)))
    return None


def _explain(
    judging: _Judging, operations: Sequence[Operation], failed: Search | None = None
) -> Stuck | None:
    """Search for the longest order, after the verdict is certain: no order explains everything.

    Returns None if no time or memory is left. The verdict is still a failure then.
    """
    try:
        found = [] if failed is None else [failed.stuck()]
        if found and judging.model.is_opaque:  # its search never turned back early
            return found[0]
        search = Explainer(operations, judging.model)
        with contextlib.suppress(OutOfBudgetError):  # use the longest order so far
            search.advance(_EXPLAIN_STEPS, judging.budget)
        judging.steps += search.steps
        return max([*found, search.stuck()], key=lambda stuck: len(stuck.prefix))
    except OutOfBudgetError:
        return None


def _search(judging: _Judging) -> Counterexample | None:
    """Run all searches in turns. Return None if each found an order."""
    waiting = sorted(judging.searches, key=lambda pair: pair[1].size)
    judging.methods["wgl"] = len(waiting)
    steps = _SLICE
    while waiting:
        still = []
        for key, search in waiting:
            before = search.steps
            try:
                found = search.advance(steps, judging.budget)
            finally:
                judging.steps += search.steps - before
            if found is False:
                stuck = _explain(judging, search.operations, search)
                return _unordered(key, search.operations, stuck)
            if found is None:
                still.append((key, search))
        waiting = still
        steps *= 4
    return None


def _unordered(
    key: Hashable, operations: Sequence[Operation], stuck: Stuck | None
) -> Counterexample:
    """Say where the longest order ends, and which change was acknowledged last before that."""
    reason = "no order explains every answer"
    if stuck is None or not stuck.next:
        return Counterexample(key, operations, reason, (), stuck)
    op, _ = stuck.next[0]
    reason += f"; the longest that was found cannot continue with {op}"
    if op.f == "read" and op.result is None:  # the text of the operation does not show that
        reason += ", which returned no value"
    before = [placed.operation for placed in stuck.prefix if placed.operation.ret < op.call]
    changes = [one for one in before if one.f not in READS]
    if not changes:
        return Counterexample(key, operations, reason, (op,), stuck)
    last = max(changes, key=lambda one: one.ret)
    reason += f"; the last change acknowledged before it began is {last}"
    return Counterexample(key, operations, reason, (op, last), stuck)


def _with_proof(found: Counterexample, model: type[Model]) -> Counterexample:
    """Prefer a reason that holds in every order to the one that the method came upon."""
    blocked = [op for op, _ in found.stuck.next[:1]] if found.stuck else []
    try:
        proof = find_proof(found.operations, model, [*blocked, *found.culprits])
    except OutOfBudgetError:  # the verdict stands
        return found
    if proof is None:
        return found
    return replace(found, reason=proof.reason, culprits=proof.operations, name=proof.name)


# ---- words ---------------------------------------------------------------------------------------


def _finding(keys: dict[Hashable, list[Operation]], found: Counterexample | None) -> Finding:
    if found is None:
        many = f"{len(keys)} keys, each of which" if len(keys) > 1 else "one object, which"
        return Finding(NAME, Verdict.PASS, f"{many} has an order that explains every answer")
    where = "" if found.key is None else f"key {found.key!r}: "
    anomaly = Anomaly(found.name, where + found.reason, found.culprits)
    return Finding(NAME, Verdict.FAIL, anomaly.text, _lines(found)).changed(anomalies=[anomaly])


def _lines(found: Counterexample) -> list[str]:
    if found.stuck is None:
        return [str(op) for op in found.culprits]
    stuck = found.stuck
    hidden = max(0, len(stuck.prefix) - _SHOWN_MAX)
    lines = [f"the longest order that explains its answers has {len(stuck.prefix)} operations:"]
    lines += [f"  … {hidden} more"] if hidden else []
    lines += [f"  {placed.operation}: now {placed.state}" for placed in stuck.prefix[hidden:]]
    lines.append("and none of these can follow:")
    lines += [f"  {op}: {why}" for op, why in stuck.next[:_SHOWN_MAX]]
    return lines


def _facts(judging: _Judging, keys: int, found: Counterexample | None) -> dict[str, Any]:
    facts: dict[str, Any] = {
        "keys": keys,
        "by": {method: count for method, count in judging.methods.items() if count},
        "steps": judging.steps,
    }
    if found is not None:
        facts["counterexample"] = {
            "key": thaw(found.key),
            "operations": len(found.operations),
            "prefix": None if found.stuck is None else len(found.stuck.prefix),
            "lines": sorted({op.line for op in found.culprits if op.line}),
        }
    return facts
