"""Advice for the failures that Maelstrom does not report, so that its users do not expect them."""

import json
from collections.abc import Hashable, Iterator
from typing import Final

from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.sessions import HINT
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.linearizable.refusals import is_mismatch

WHOLE_TRANSACTION: Final = (
    "Return all steps of the request in their order, and change only the value of each read."
    " A key without a value reads as null."
)
_DEFAULTS: Final = (0, -1, "", ())
"""What programs return for a missing key. No workload writes these values."""


def remedy(
    finding: Finding,
    history: History,
    options: Options,
    *,
    culprit: Operation | None = None,
    has_codes: bool = True,
) -> str:
    """Return what to change in a program whose history has failed; empty if nothing is known.

    `culprit` is the first operation that no order explains. Without `has_codes`, the advice is for a client.
    """
    is_txn = options.workload.startswith("txn-")
    if finding.verdict is not Verdict.FAIL or not (is_txn or options.workload == "lin-kv"):
        return ""
    if options.workload == "txn-list-append":
        return ""
    if culprit and is_mismatch(culprit) and has_codes:
        return (
            "Answer a `cas` with error 20 or 22 only if the key did not hold `from`. A node that may have an"
            " old copy must answer with error 11, and one that met a conflict with error 30."
        )
    if culprit and is_mismatch(culprit):
        return (
            "Either the server compared with an old copy, or the client reports another failure as a mismatch."
            " Return False (error 20 or 22) only if the key did not hold the old value, and raise otherwise."
        )
    for value in _read_values(history):
        if value in _DEFAULTS:
            fix = f"answer {'null' if is_txn else 'with error 20'}. Maelstrom can overlook this"
            return (
                f"A read returned {json.dumps(value)}, which no client writes. For a key without a value,"
                f" {fix if has_codes else 'the client must return None, or null in JSON'}."
            )
    if not is_txn and culprit and culprit.f == "read" and culprit.result is None:
        wrong = "with error 20 instead of 11. raftdeck checks error 20 like any read; Maelstrom ignores it"
        return (
            "Either a write was lost, as in a change of leader or a kill, or a node that had not seen it"
            f" answered {wrong if has_codes else 'the read'}."
        )
    if options.retries:
        return f"If the program passes without --retries, a request has taken effect twice. {HINT}"
    if "no-order" in (finding.counts or ()):
        unlike = ", which Maelstrom does not. If your program" if has_codes else ". If your server"
        return (
            f"raftdeck searches for a serial order{unlike} promises"
            " less, name its level, as in: --consistency-models read-committed"
        )
    return ""


def _read_values(history: History) -> Iterator[Hashable]:
    for op in history.operations:
        if op.status is Status.OK and op.f == "read":
            yield op.result
        elif op.status is Status.OK and op.f == "txn" and isinstance(op.result, tuple):
            yield from (value for f, _, value in op.result if f == "r")
