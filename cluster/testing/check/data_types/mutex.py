"""Locks with leases: no two owners hold one at the same time. Each key is one lock.

    acquire   [owner, seconds]  → false, true, a fencing token, or "session"
    release   owner             → after "session": whether the owner still held the lock

An owner acquires once. Its hold begins before the answer. It lasts at least until its first release is sent, whatever
the outcome, or until most of the lease has passed since the request. Two holds conflict if neither can have ended
before the other was answered. An acquire of unknown outcome holds nothing for certain, and a refusal is always allowed.

A hold that depends on a session may end at any time. Only a release that returns true proves that it lasted until then.
"""

import math
from collections.abc import Hashable, Iterator, Sequence
from typing import Final, NamedTuple

from cluster.testing.check.anomalies import failure, require_functions
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.formats.values import Boolean, exact
from cluster.testing.check.history import History, HistoryError, Operation, Status

NAME: Final = "mutex"
SESSION: Final = "session"
LEASE_SHARE: Final = 0.9
"""The rest allows for the drift and the granularity of the server's clock."""
_REFUSALS: Final = (None, Boolean.FALSE)


class Hold(NamedTuple):
    """An acquire that was granted. Times are in ns."""

    grant: Operation
    granted_ns: int
    end_ns: float
    """It cannot have ended before this."""
    contested_ns: int | None
    """When the last request began that was refused while it certainly lasted."""


def check_mutex(history: History) -> Finding:
    """Check the holds of every lock. Raises HistoryError."""
    locks = holds_by_lock(history)
    wrong = [one for holds in locks for one in (*_overlaps(holds), *_old_tokens(holds))]
    wrong.sort(key=lambda one: one.operations[0].ret)
    holds = [hold for one in locks for hold in one]
    contested = sum(hold.contested_ns is not None for hold in holds)
    facts = {"holds": len(holds), "contested": contested}
    if wrong:
        return failure(NAME, wrong, facts)
    if not contested:
        reason = "no client asked for a lock that another held" if holds else "no lock was granted"
        return Finding(NAME, Verdict.UNKNOWN, reason, [], facts)
    reason = (
        f"none of {len(holds):,} holds overlapped; another client was refused during {contested:,}"
    )
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def holds_by_lock(history: History) -> list[list[Hold]]:
    """Return the holds of each lock, in the order of their answers. Raises HistoryError."""
    require_functions(history, NAME, "acquire", "release")
    return [_holds(operations) for operations in history.by_key().values()]


def _holds(operations: Sequence[Operation]) -> list[Hold]:
    released: dict[Hashable, int] = {}
    confirmed: dict[Hashable, int] = {}
    for op in operations:
        if op.call_ns is None:
            raise HistoryError(op.line, f"{op}: a lease needs the time of each event")
        if op.f == "release":
            released.setdefault(op.argument, op.call_ns)
            if op.status is Status.OK and exact(op.result) is Boolean.TRUE:
                confirmed.setdefault(op.argument, op.call_ns)
    answered = [op for op in operations if op.f == "acquire" and op.status is Status.OK]
    answered.sort(key=lambda op: op.ret)
    holds, owners = [], set()
    for place, op in enumerate(answered):
        if not _is_granted(op):
            continue
        match op.argument:
            case (owner, int(seconds) | float(seconds)) if owner not in owners:
                owners.add(owner)
            case _:
                raise HistoryError(op.line, f"{op}: expected [owner, seconds], with a new owner")
        granted_ns, contested_ns = op.ret_ns or 0, None
        expires_ns = (op.call_ns or 0) + LEASE_SHARE * seconds * 1e9
        end_ns = min(released.get(owner, math.inf), expires_ns)
        if op.result == SESSION:
            end_ns = min(end_ns, confirmed.get(owner, op.call_ns or 0))
        for other in map(answered.__getitem__, range(place + 1, len(answered))):
            if (other.ret_ns or 0) >= end_ns or _is_granted(other):
                break
            if other.call > op.ret:
                contested_ns = max(contested_ns or 0, other.call_ns or 0)
        holds.append(Hold(op, granted_ns, end_ns, contested_ns))
    return holds


def _is_granted(op: Operation) -> bool:
    return exact(op.result) not in _REFUSALS


def _overlaps(holds: Sequence[Hold]) -> Iterator[Anomaly]:
    standing: list[Hold] = []
    for hold in holds:
        standing = [one for one in standing if one.end_ns > hold.granted_ns]
        if first := next((one for one in standing if hold.end_ns > one.granted_ns), None):
            text = (
                f"{hold.grant.process} got {hold.grant.key} while {first.grant.process} held it:"
                " that client had not released it, and its lease or session had not ended"
            )
            yield Anomaly("double-grant", text, [hold.grant, first.grant])
        else:
            standing.append(hold)


def _old_tokens(holds: Sequence[Hold]) -> Iterator[Anomaly]:
    highest: tuple[int, Operation] | None = None
    for grant in (hold.grant for hold in holds):
        if type(token := grant.result) is not int:
            continue
        if highest is None or token > highest[0]:
            highest = token, grant
        elif highest[1].ret < grant.call:
            text = f"{grant.key} had the token {highest[0]}, and a later holder got {token}"
            yield Anomaly("old-token", text, [grant, highest[1]])
