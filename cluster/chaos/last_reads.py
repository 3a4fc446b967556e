"""Tells reads from changes, and compares the last read of a bank with the acknowledged transfers.

The other models demand that themselves. But a bank that has lost every transfer still has the right total.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from cluster.check.anomalies import Anomaly, failure
from cluster.check.history import History, Operation, Status
from cluster.check.verdict import Finding

LAST_READS: Final = "last reads"
CHANGES_MIN: Final = 10
"""With fewer acknowledged changes, a history proves nothing."""
READS: Final = ("read", "poll", "list_committed_offsets")
"""The operations that change nothing."""


def is_change(operation: Operation) -> bool:
    """Tell whether an operation writes."""
    if operation.f == "txn" and isinstance(operation.argument, tuple):
        return any(step[0] in ("append", "w") for step in operation.argument)
    return operation.f not in READS


def check_kept(history: History, model: str) -> Iterator[Finding]:
    """Yield a failure if the last read of a bank does not fit its transfers."""
    reads = [op for op in history.operations if op.f == "read" and op.status is Status.OK]
    changes = [op for op in history.operations if op.f != "read" and op.status is not Status.FAIL]
    if model == "bank" and reads and (anomalies := list(_wrong_balances(reads, changes))):
        yield failure("writes are kept", anomalies, {})


def _wrong_balances(reads: Sequence[Any], transfers: Sequence[Any]) -> Iterator[Anomaly]:
    first, last = reads[0], reads[-1]
    low, high = list(first.result), list(first.result)
    for op in transfers:
        source, target, amount = op.argument
        is_certain = op.status is Status.OK and first.ret < op.call and op.ret < last.call
        for account, by in ((source, -amount), (target, amount)):
            low[account] += by if is_certain else min(0, by)
            high[account] += by if is_certain else max(0, by)
    for account, (least, found, most) in enumerate(zip(low, last.result, high, strict=True)):
        if not least <= found <= most:
            allowed = f"{least} to {most}" if least < most else least
            text = f"account {account} ends with {found}, but its transfers leave {allowed}"
            yield Anomaly("lost", text, [last])
