"""Tells reads from changes, and compares the last read of a bank with the acknowledged transfers.

The other models demand that themselves. But a bank that has lost every transfer still has the right total.
"""

from collections.abc import Hashable, Iterator
from typing import Final

from cluster.testing.check.anomalies import failure
from cluster.testing.check.data_types.bank import wrong_balances
from cluster.testing.check.finding import Finding
from cluster.testing.check.history import History, Operation, Status

LAST_READS: Final = "last reads"
CHANGES_MIN: Final = 10
"""With fewer acknowledged changes, a history proves nothing."""
READS: Final = ("read", "poll", "list_committed_offsets")
"""The operations that change nothing."""
FIRST_READER: Final = 1_001
"""The clients that only read are called c1001, c1002, and so on. All others have lower numbers."""


def is_reader(process: Hashable) -> bool:
    """Tell whether a process of a history is a client that only reads."""
    number = str(process).partition("@")[0].removeprefix("c")
    return "@" in str(process) and number.isdigit() and int(number) >= FIRST_READER


def is_change(operation: Operation) -> bool:
    """Tell whether an operation writes."""
    if operation.f == "txn" and isinstance(operation.argument, tuple):
        return any(step[0] in ("append", "w") for step in operation.argument)
    return operation.f not in READS


def check_kept(history: History, model: str) -> Iterator[Finding]:
    """Yield a failure if the last read of a bank does not fit its transfers."""
    reads = [op for op in history.operations if op.f == "read" and op.status is Status.OK]
    changes = [op for op in history.operations if op.f != "read" and op.status is not Status.FAIL]
    if model == "bank" and reads and (wrong := [*wrong_balances(reads[0], reads[-1], changes)]):
        yield failure("writes are kept", wrong, {})
