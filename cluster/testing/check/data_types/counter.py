"""A counter: every read lies between the acknowledged additions and the attempted ones.

After Jepsen's counter, but amounts may be negative. A read includes at least the additions that
were acknowledged before it began, and at most those that began before it ended. This takes one
pass, O(n log n), and a value outside these bounds is certainly wrong. Values within their bounds
may still contradict each other. `judge` finds that by search.
"""

from bisect import bisect_left
from itertools import accumulate
from typing import Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import History, Status
from cluster.testing.check.linearizable.models import CounterModel

NAME: Final = "counter"
_SHOWN_MAX: Final = 10


def check_counter(history: History) -> Finding:
    """Compare every read with its bounds, per key. Raises HistoryError for an unknown operation."""
    outside: list[Anomaly] = []
    reads = unread = 0
    for operations in history.by_key().values():
        found = [(op, action) for op in operations if (action := CounterModel.action(op))]
        adds = [(op, action[1]) for op, action in found if action[0] == "add"]
        lowest = _Sum([(op.ret, n) for op, n in adds if n > 0 and op.status is Status.OK])
        lowest_begun = _Sum([(op.call, n) for op, n in adds if n < 0])
        highest = _Sum([(op.call, n) for op, n in adds if n > 0])
        highest_done = _Sum([(op.ret, n) for op, n in adds if n < 0 and op.status is Status.OK])
        last = max((op.call for op, action in found if action[0] == "read"), default=-1)
        unread += sum(op.status is Status.OK and op.ret > last for op, _ in adds)
        for op, action in found:
            if action[0] != "read":
                continue
            reads += 1
            low = lowest.before(op.call) + lowest_begun.before(op.ret)
            high = highest.before(op.ret) + highest_done.before(op.call)
            if not low <= action[1] <= high:
                text = f"{op}: the counter was between {low} and {high}"
                named = [op]
                if len(outside) < _SHOWN_MAX and (done := [x for x, _ in adds if x.ret < op.call]):
                    named.append(max(done, key=lambda x: x.ret))
                    text += f"; the last add acknowledged before it is {named[1]}"
                outside.append(Anomaly("out-of-bounds", text, named))
    facts = {"reads": reads, "outside": len(outside)}
    if outside:
        return listed(NAME, outside, facts)
    if not reads:
        return Finding(NAME, Verdict.UNKNOWN, "nothing was read", [], facts)
    reason = f"{reads} reads lie within their bounds"
    if unread:
        reason += f"; no read follows {unread:,} acknowledged adds"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


class _Sum:
    """Sums of amounts, by rank."""

    def __init__(self, amounts: list[tuple[int, int]]) -> None:
        amounts.sort()
        self._ranks = [rank for rank, _ in amounts]
        self._sums = [0, *accumulate(amount for _, amount in amounts)]

    def before(self, rank: int) -> int:
        """Return the sum of all amounts before a rank."""
        return self._sums[bisect_left(self._ranks, rank)]
