"""Locks with fencing tokens (Kleppmann, "How to do distributed locking"). Each key is one lock.

    write     (token, count)   a holder has read a counter and writes the next count, fenced by its token
    unfenced  (token, count)   the same write to a resource that does not look at tokens
    read      → count

The position of a write is its revision. Among fenced writes, token and count must rise. Unfenced writes
may break that: they are only counted, to show what the token prevents.
"""

from __future__ import annotations

from typing import Final

from cluster.check.history import History, HistoryError, Operation, Status
from cluster.check.verdict import Finding, Verdict

NAME: Final = "fencing"
_SHOWN_MAX: Final = 10


def check_locks(history: History) -> Finding:
    """Check the writes under every lock. Raises HistoryError."""
    done = {"write": 0, "unfenced": 0}
    late: dict[str, list[Operation]] = {"write": [], "unfenced": []}
    highest: dict[object, tuple[int, int]] = {}
    for op in sorted(history.operations, key=lambda op: op.position or 0):
        match op.f, op.argument, op.position:
            case "write" | "unfenced", (int(token), int(count)), int() if op.status is Status.OK:
                before = highest.get((op.f, op.key), (0, 0))
                done[op.f] += 1
                if token <= before[0] or (op.f == "write" and count <= before[1]):
                    late[op.f].append(op)
                highest[op.f, op.key] = max(before, (token, count))
            case _ if op.f != "read" and op.status is Status.OK:
                raise HistoryError(op.line, f"{op}: this is no operation of the model lock")
    facts = {"fenced": done["write"], "late_unfenced": len(late["unfenced"])}
    if late["write"]:
        lines = [f"two clients held the lock, and both wrote: {op}" for op in late["write"]]
        return Finding(NAME, Verdict.FAIL, lines[0], lines[:_SHOWN_MAX], facts)
    if not done["write"]:
        return Finding(NAME, Verdict.UNKNOWN, "no holder has written", [], facts)
    reason = (
        f"all {done['write']:,} fenced writes came in the order of their tokens; without fencing,"
        f" {len(late['unfenced'])} of {done['unfenced']:,} writes overwrote a later holder"
    )
    return Finding(NAME, Verdict.PASS, reason, [], facts)
