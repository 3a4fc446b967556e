"""Checks that need no order of the operations: echoes and unique ids."""

import json

from cluster.testing.check.anomalies import failure, require_functions
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.formats.values import exact, thaw
from cluster.testing.check.history import History, Operation, Status


def check_echo(history: History) -> Finding:
    """Check that every answered `echo` returned its own payload."""
    require_functions(history, "echo", "echo")
    answered = [op for op in history.operations if op.status is Status.OK]
    wrong = [
        Anomaly("wrong-echo", "the reply does not hold the payload of its request", [op])
        for op in answered
        if exact(op.result) != exact(op.argument)
    ]
    if wrong:
        return failure("echo", wrong, {})
    if not answered:
        return Finding("echo", Verdict.UNKNOWN, "no echo was answered")
    if all(op.argument is None for op in answered):
        return Finding("echo", Verdict.UNKNOWN, "no answered echo had a payload")
    return Finding("echo", Verdict.PASS, f"{len(answered):,} payloads came back unchanged")


def check_unique_ids(history: History) -> Finding:
    """Check that no two `generate` returned the same id. Ids compare as JSON, so 1 is not true."""
    require_functions(history, "unique-ids", "generate")
    first: dict[str, Operation] = {}
    repeated = []
    for op in history.operations:
        if op.status is Status.OK:
            text = json.dumps(thaw(op.result), sort_keys=True)
            if first.setdefault(text, op) is not op:
                told = f"the id {text:.80} was given out twice"
                repeated.append(Anomaly("duplicate", told, [op, first[text]]))
    if repeated:
        return failure("unique-ids", repeated, {})
    if len(first) < 2:
        return Finding("unique-ids", Verdict.UNKNOWN, "fewer than two ids were generated")
    return Finding("unique-ids", Verdict.PASS, f"{len(first):,} ids are all different")
