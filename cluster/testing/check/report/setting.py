"""Places the operations of a history in time, on nodes, and among the faults."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from cluster.common.html.axis import Axis
from cluster.testing.check.history import NEVER, History, Operation, shown

_FAULTS_NAMED_MAX: Final = 3
_UPTIME_NS: Final = 3_600 * 10**9
"""A history that begins later has the times of a machine's clock, and is drawn from its first event."""


@dataclass(frozen=True, slots=True)
class FaultSpan:
    """A fault. One without a duration ends where it begins."""

    begin: float
    end: float
    text: str
    caption: str
    style: str = "net"
    proof: str = ""
    has_struck: bool = True


@dataclass(frozen=True, slots=True)
class Setting:
    """What surrounds a history. Times are those of `axis`: seconds, or without a unit, ranks of events."""

    axis: Axis
    faults: Sequence[FaultSpan] = ()
    origin_ns: int = 0
    leaders_at: Callable[[float], str] = lambda _: ""
    """Returns the nodes that led at a time; empty if that is unknown."""
    error_text: Callable[[str], str] = str
    """Returns the error of an operation as it is shown."""
    gaps: Sequence[tuple[float, float]] = ()
    """The times without a write. A failure of the service that is dated by the end of one has lasted for all of it."""

    def began(self, op: Operation) -> float:
        """Return when an operation began."""
        if not self.axis.unit:
            return max(0, op.call)
        return ((op.ret_ns or 0 if op.call_ns is None else op.call_ns) - self.origin_ns) / 1e9

    def ended(self, op: Operation) -> float:
        """Return when its client stopped waiting; its beginning if the history does not say."""
        if not self.axis.unit:
            return self.began(op) if op.ended == NEVER else op.ended
        return self.began(op) if op.ret_ns is None else (op.ret_ns - self.origin_ns) / 1e9

    def when(self, begin: float, end: float) -> str:
        """Return a span of time as text."""
        if not self.axis.unit:
            return f"event {begin:,.0f}" if begin == end else f"events {begin:,.0f} to {end:,.0f}"
        first, last = f"{begin:.3f}", f"{end:.3f}"
        return f"{first} s" if first == last else f"{first} to {last} s"

    def nearest(self, begin: float, end: float) -> list[FaultSpan]:
        """Return the faults that struck during a span; without any, the closest one before and after it."""
        struck = [one for one in self.faults if one.has_struck]
        if during := [one for one in struck if one.begin <= end and begin <= one.end]:
            return during[-_FAULTS_NAMED_MAX:]
        before = max((x for x in struck if x.end < begin), key=lambda x: x.end, default=None)
        after = min((x for x in struck if x.begin > end), key=lambda x: x.begin, default=None)
        return [one for one in (before, after) if one is not None]

    def near(self, begin: float, end: float) -> str:
        """Say how a span lies to its `nearest` faults."""
        texts = Counter(self._relation(one, begin, end) for one in self.nearest(begin, end))
        return "\n".join(text + (f" ({n} times)" if n > 1 else "") for text, n in texts.items())

    def _relation(self, fault: FaultSpan, begin: float, end: float) -> str:
        if fault.begin > end:
            return f"{self._distance(fault.begin - end)} before {fault.text}"
        if fault.end < begin:
            what = fault.text if fault.begin == fault.end else f"the end of {fault.text}"
            return f"{self._distance(begin - fault.end)} after {what}"
        return f"during {fault.text}"

    def _distance(self, length: float) -> str:
        if not self.axis.unit:
            return "just" if length < 1 else f"{length:,.0f} events"
        return f"{length:.2f} s" if length >= 0.01 else f"{length * 1000:.2g} ms"


def node_of(op: Operation) -> str:
    """Return the node that a process such as c1@n2 has asked; empty if its name does not say."""
    return str(op.process).partition("@")[2]


def setting_of(history: History) -> Setting:
    """Return the setting of a history that stands alone.

    An event of the nemesis does not say whether it begins or ends a fault, so each is a moment.
    """
    operations = history.operations
    times = [ns for op in operations for ns in (op.call_ns, op.ret_ns) if ns is not None]
    is_timed = all(op.call_ns is not None or op.ret_ns is not None for op in operations)
    if times and is_timed and max(times) > min(times):
        origin_ns = 0 if 0 <= min(times) < min(_UPTIME_NS, max(times) / 2) else min(times)
        events = [((x.time - origin_ns) / 1e9, x) for x in history.nemesis if x.time is not None]
        axis = Axis((max(times) - origin_ns) / 1e9)
    else:
        ranks = sorted((op.line, op.call) for op in operations)
        last = max((op.call if op.ended == NEVER else op.ended for op in operations), default=0)
        places = ((bisect_left(ranks, (x.line,)), x) for x in history.nemesis)
        events = [((ranks[n][1] if n < len(ranks) else last + 1) - 0.5, x) for n, x in places]
        origin_ns, axis = 0, Axis(last + 1, "")
    faults = []
    for name, run in groupby(events, key=lambda pair: pair[1].f):
        same = list(run)
        # Jepsen writes an invocation without a value, and then its completion.
        for at, event in [pair for pair in same if pair[1].value is not None] or same:
            text = name if event.value is None else f"{name} {shown(event.value)}"
            faults.append(FaultSpan(at, at, text, name))
    return Setting(axis, faults, origin_ns)
