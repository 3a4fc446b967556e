"""Locks with fencing tokens (Kleppmann, "How to do distributed locking"). Each key is one lock.

    write     (token, count)   a holder has read a counter and writes the next count, fenced by its token
    unfenced  (token, count)   the same write to a resource that does not look at tokens
    read      → count

The position of a write is its revision. Among fenced writes, token and count must rise, and a read returns
the latest count (nil or 0 at first). So the counts give the only order to compare with real time. Unfenced
writes may break that: they are only counted, to show what the token prevents.
"""

from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import History, HistoryError, Operation, Status

NAME: Final = "fencing"


def check_locks(history: History) -> Finding:
    """Check the writes and the reads under every lock. Raises HistoryError."""
    done = {"write": 0, "unfenced": 0}
    late: dict[str, list[Operation]] = {"write": [], "unfenced": []}
    highest: dict[object, tuple[int, int]] = {}
    holders: dict[object, Operation] = {}
    wrong: list[Anomaly] = []
    for op in sorted(history.operations, key=lambda op: op.position or 0):
        is_ok = op.status is Status.OK
        match op.f, op.argument, op.position:
            case "write" | "unfenced", (int(token), int(count)), int() if is_ok:
                before = highest.get((op.f, op.key), (token - 1, 0))
                done[op.f] += 1
                if token <= before[0] or (op.f == "write" and count <= before[1]):
                    late[op.f].append(op)
                    if op.f == "write":
                        wrong.append(_two_holders(op, holders.get(op.key)))
                elif op.f == "write":
                    holders[op.key] = op
                highest[op.f, op.key] = max(before, (token, count))
            case "write" | "unfenced", (int(), int()), _ if not is_ok:
                continue
            case "read", _, _:
                continue
            case _:
                raise HistoryError(op.line, f"{op}: not an operation of the model lock")
    facts = {"fenced": done["write"], "late_unfenced": len(late["unfenced"])}
    wrong = wrong or [x for one in history.by_key().values() for x in _wrong_counts(one)]
    if wrong:
        return listed(NAME, wrong, facts)
    if not done["write"]:
        return Finding(NAME, Verdict.UNKNOWN, "no lock holder has written", [], facts)
    reason = (
        f"all {done['write']:,} fenced writes came in the order of their tokens; without fencing,"
        f" {len(late['unfenced'])} of {done['unfenced']:,} writes overwrote a later holder"
    )
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def _two_holders(late: Operation, other: Operation | None) -> Anomaly:
    text = f"two clients held the lock, and both wrote: {late}"
    return Anomaly("two-holders", text, [late, other] if other else [late])


def _wrong_counts(operations: list[Any]) -> Iterator[Anomaly]:
    """Follow the counter of one lock. A write of unknown outcome counts if a read shows it."""
    shown: dict[int, list[Any]] = {}
    writes: dict[int, list[Any]] = {}
    for op in operations:
        if op.f == "write" and op.status is not Status.FAIL:
            writes.setdefault(op.argument[1], []).append(op)
        if op.f == "unfenced" or op.status is not Status.OK:
            continue
        if op.f == "read" and op.result is not None and type(op.result) is not int:
            yield Anomaly("unwritten", f"a read returned no count: {op}", [op])
        else:
            shown.setdefault(op.argument[1] if op.f == "write" else op.result or 0, []).append(op)
    counts = sorted(shown)
    ends = [min(shown[count], key=lambda op: op.ret) for count in reversed(counts)]
    # For each count, the first answer that shows it or a higher one.
    proofs: list[Operation] = list(accumulate(ends, lambda a, b: a if a.ret < b.ret else b))[::-1]
    token, holder = float("-inf"), None
    for place, count in enumerate(counts):
        for higher in proofs[place + 1 : place + 2]:
            stale = (op for op in shown[count] if higher.ret < op.call)
            yield from (
                Anomaly("stale", f"the count fell: {op} began after {higher}", [op, higher])
                for op in stale
            )
        if not count:
            continue
        possible = [op for op in shown[count] if op.f == "write"] or writes.get(count, [])
        begun = [op for op in possible if op.call < proofs[place].ret]
        if not begun:
            text = f"the count {count} was seen before any client wrote it: {shown[count][0]}"
            yield Anomaly("unwritten", text, shown[count][:1])
        elif later := [op for op in begun if op.argument[0] > token]:
            holder = min(later, key=lambda op: op.argument[0])
            token = holder.argument[0]
        else:
            yield _two_holders(begun[0], holder)
