"""Finds the few operations that prove an answer wrong in every order.

The longest order of a search is a poor explanation: it ends with whichever write could still be
placed, even one that began after the faulty read. A proof names only facts that a person can look
up in the history, such as a write that was acknowledged before the read began.

The verdict is known before this module runs. Not every failure has so short a proof.
"""

from collections.abc import Hashable, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from cluster.testing.check.history import BEFORE, Operation, Status
from cluster.testing.check.linearizable.models import Action, KvAppendModel, Model, RegisterModel

_VISITS_MAX: Final = 1_000_000
"""Each answer costs a few passes over the operations. So many visits take about a second."""

_Acts = Sequence[tuple[Operation, Action]]


class Proof(NamedTuple):
    """Why no order exists. The wrong answer comes first, then what it contradicts."""

    reason: str
    operations: tuple[Operation, ...]
    name: str = "not-linearizable"
    """The name of the anomaly."""


def find_proof(
    operations: Sequence[Operation], model: type[Model], suspects: Sequence[Operation]
) -> Proof | None:
    """Return a proof against one of `suspects`, or else against an answer near them."""
    if not issubclass(model, RegisterModel | KvAppendModel):
        return None
    prove = _of_register if issubclass(model, RegisterModel) else _of_text
    acts = [(op, action) for op in operations if (action := model.action(op)) is not None]
    near = suspects[0].call if suspects else 0
    answers = (
        (op, action[1])
        for op in chain(suspects, sorted(operations, key=lambda op: abs(op.call - near)))
        if op.status is Status.OK and op.f in ("read", "cas", "get")
        if (action := model.action(op)) is not None
    )
    for answer, value in islice(answers, 4 + _VISITS_MAX // len(operations)):
        if (proof := prove(answer, value, acts)) is not None:
            return _at_first_wrong_read(proof, acts)
    return None


def _at_first_wrong_read(proof: Proof, acts: _Acts) -> Proof:
    """If a proof rests on a read that is wrong itself, accuse that one. The later answer may be right."""
    while proof.name == "stale" and (witness := proof.operations[1]).f == "read":
        value = next(action[1] for op, action in acts if op is witness)
        if (earlier := _of_register(witness, value, acts)) is None:
            break
        proof = earlier
    return proof


def _of_register(answer: Operation, value: Hashable, acts: _Acts) -> Proof | None:
    """Prove that a read or a cas cannot have found `value`."""
    others = [(op, action) for op, action in acts if op is not answer]
    writes = [op for op, action in others if op.f != "read" and action[-1] == value]
    written = [op.ret for op in writes if op.call < answer.ret] + (
        [BEFORE] if value is None else []
    )
    if not written and writes:
        reason = f"{answer} ended before the first write of that value began: {writes[0]}"
        return Proof(reason, (answer, writes[0]), "unwritten")
    if not written:
        return Proof(
            f"{answer} found a value that nobody wrote (failed writes do not count)",
            (answer,),
            "unwritten",
        )
    done = [(op, action) for op, action in others if op.status is Status.OK]
    # If the value was written only once, whoever found it shows that the write had taken effect.
    finders = [
        (op, action)
        for op, action in done
        if len(written) == 1 and op.f != "write" and action[1] == value
    ]
    written_by = min([max(written), *(op.ret for op, _ in finders)])
    replacing = [op for op, action in finders if action[-1] != value]
    newer = [op for op, action in done if op.call > written_by and action[-1] != value]
    if between := [op for op in replacing + newer if op.ret < answer.call]:
        return _stale(answer, value, min(between, key=lambda op: (op.f == "read", op.ret)))
    is_unique = len(writes) + (value is None) == 1
    if replacing and is_unique and answer.f == "cas" and answer.argument != (value, value):
        reason = f"lost update: {replacing[0]} and {answer} both replaced the same write"
        return Proof(reason, (answer, replacing[0]), "lost-update")
    return None


def _stale(answer: Operation, value: Hashable, newer: Operation) -> Proof:
    ended = "had seen a newer value" if newer.f == "read" else "was acknowledged"
    found = "returned" if answer.f == "read" else "found"
    what = "no value" if value is None else "an older value"
    reason = f"stale {answer.f}: {newer} {ended} before {answer} began, but it {found} {what}"
    return Proof(reason, (answer, newer), "stale")


def _of_text(get: Operation, value: Hashable, acts: _Acts) -> Proof | None:
    """Prove that a get lacks a change, and that no put can have removed that change."""
    text = str(value)
    puts = [op for op, action in acts if op.f == "put" and text.startswith(action[1])]
    replaced_by = max((op.ret for op in puts if op.call < get.ret), default=BEFORE)
    for op, action in reversed(acts):
        if op.f == "get" or not replaced_by < op.call < op.ret < get.call:
            continue
        if op.f == "put" or action[1] not in text:
            reason = f"{op} was acknowledged before {get} began, but the get does not show it"
            return Proof(reason, (get, op), "stale")
    return None
