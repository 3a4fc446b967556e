"""Decides whether the requests of a run could see a fault. Pure.

A fault that has struck has not yet tested anything. If it separates nodes, each side must be asked while it stands.
If it ends nodes, they must have had something to lose.

The history names the node that a client was given. The client of a real server may ask another one, as a driver does
that follows the leader. So there, only the arrivals that the switch or the proxy saw show which side got requests.
"""

import math
import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import accumulate
from typing import Final

from cluster.common.names import NodeNames
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.contact import has_met
from cluster.testing.chaos.evidence.record import SAMPLE_S, Evidence, Scope

ENDING: Final = ("kill", "powercut")
"""The kinds of nemesis that end nodes."""
_NEMESES: Final = {
    "net-partition": "partition", "net-ring": "partition", "net-cut": "partition",
    "net-reorder": "delay", "net-delay": "delay", "net-jitter": "delay",
    "net-loss": "loss", "net-replay": "duplicate", "net-mute": "one-way", "net-deaf": "one-way",
    "disk-powercut": "powercut",
}  # fmt: skip
"""By verb, the kind of nemesis that draws it, if that has another name."""
_EACH_ALONE: Final = ("net-ring", "net-isolate", "net-swizzle")
"""No two of their nodes reach the same others, so each is a side."""
_BY_HAND: Final = ("net-hold", "net-deliver", "net-drop", "net-copy", "net-step")
ONSET_S: Final = 0.2
"""A write that begins this soon after a fault may still have come before its effect."""


def nemesis_of(fault: FaultTruth) -> str:
    """Return the kind of nemesis that draws such faults; the name of the verb if none does."""
    if fault.action in ("client-cut", "client-hang") and "--only" in fault.text:
        return "client-one-way"
    if fault.action == DECLARED:
        return fault.text.split()[3]
    return _NEMESES.get(fault.action, fault.action)


def label_of(fault: FaultTruth) -> str:
    """Return the command of a fault without nodes and options: "node kill", or "node fault upgrade"."""
    command = ACTIONS_BY_NAME[fault.action].command
    return f"{command} {nemesis_of(fault)}" if fault.action == DECLARED else command


def has_sides(fault: FaultTruth) -> bool:
    """Tell whether a fault comes between nodes that all keep their state."""
    is_of_links = fault.action.startswith("net-") and fault.action not in _BY_HAND
    return is_of_links or fault.action == "pause"


class _Timeline:
    """Some attempts, in the order in which they began."""

    def __init__(self, attempts: Sequence[Attempt]) -> None:
        self._began = [one.began_s for one in attempts]
        self._ended = list(accumulate((one.ended_s for one in attempts), max))

    def is_open(self, begin_s: float, end_s: float) -> bool:
        """Tell whether an attempt was open at some moment of this time."""
        count = bisect_left(self._began, end_s)
        return count > 0 and self._ended[count - 1] > begin_s

    def next_s(self, at_s: float) -> float:
        """Return when the first attempt from this time on began; infinity if none did."""
        place = bisect_left(self._began, at_s)
        return self._began[place] if place < len(self._began) else math.inf


class Exposure:
    """The faults of a run beside its requests."""

    def __init__(self, evidence: Evidence, attempts: Sequence[Attempt]) -> None:
        self._evidence, self._scope = evidence, evidence.scope or Scope()
        shape = evidence.scenario.cluster
        self.names = NodeNames(shape.nodes if evidence.scenario.kind.counts_from_zero else 0)
        self.served = {self.names.number(name) for name in self._scope.nodes}
        """The nodes that have clients of their own."""
        self.writes = [one for one in attempts if one.is_ok and self._scope.is_write(one)]
        """The acknowledged ones."""
        by_node = defaultdict(list)
        for one in attempts:
            by_node[one.node].append(one)
        self._at = {node: _Timeline(by_node[self.names(node)]) for node in self.served}
        self._attempts = attempts
        self._anywhere = _Timeline(attempts)
        self._reached = {x for x in self.served if any(y.is_sent for y in by_node[self.names(x)])}

    def span(self, fault: FaultTruth) -> tuple[float, float]:
        """Return when a fault began and ended; infinity while it stands."""
        at, ended = self._evidence.at, fault.ended_unix_ms
        return at(fault.began_unix_ms), math.inf if ended is None else at(ended)

    def has_struck(self, fault: FaultTruth) -> bool:
        """Tell whether a fault took effect while the workload or the user's command ran."""
        return bool(fault.strikes) and fault.number not in self._scope.late

    def is_seen(self, fault: FaultTruth) -> bool:
        """Tell whether a fault has struck, and requests could see that."""
        if not self.has_struck(fault) or not self._evidence.model:
            return self.has_struck(fault) and has_met(self._evidence, fault)
        if nemesis_of(fault) in ENDING:
            return any(one.ended_s < self.span(fault)[0] for one in self.writes)
        if has_sides(fault):
            return self.is_met(fault) and not self.unasked(fault)
        return self.is_met(fault) or not fault.action.startswith("client-")

    def is_met(self, fault: FaultTruth) -> bool:
        """Tell whether any request was open during a fault."""
        return self._anywhere.is_open(*self.span(fault))

    def is_asked(self, fault: FaultTruth) -> bool:
        """Tell whether requests met a fault on each side that had a running node."""
        return self.is_met(fault) and not any(self.running(fault, x) for x in self.unasked(fault))

    def is_reached(self, fault: FaultTruth) -> bool:
        """Tell whether requests arrived on each side. Without arrivals, a connection at any time must do."""
        if not self._scope.arrivals:
            return all(side & self._reached for side in self._sides(fault))
        return all(any(self._has_arrival(fault, x) for x in side) for side in self._sides(fault))

    @property
    def unheard(self) -> set[int]:
        """The served nodes at which no request was ever seen to arrive."""
        return {node for node in self.served if self._scope.arrivals.get(node) == []}

    def is_avoided(self, fault: FaultTruth) -> bool:
        """Tell whether the clients of an `unheard` side got answers during a fault, which other nodes must have given."""
        begin_s, end_s = self.span(fault)
        nodes = {self.names(x) for side in self._sides(fault) if side <= self.unheard for x in side}
        during = (x for x in self._attempts if begin_s + ONSET_S < x.began_s and x.ended_s < end_s)
        return any(one.is_ok and one.node in nodes for one in during)

    def _has_arrival(self, fault: FaultTruth, node: int) -> bool:
        (begin_s, end_s), times = self.span(fault), self._scope.arrivals.get(node, [])
        return bisect_left(times, begin_s) < bisect_left(times, end_s)

    def unasked(self, fault: FaultTruth) -> list[set[int]]:
        """Return the sides of a fault on which no running node had a request."""
        span = self.span(fault)
        return [
            side
            for side in self._sides(fault)
            if not any(self._at[node].is_open(*span) for node in self.running(fault, side))
        ]

    def running(self, fault: FaultTruth, nodes: Collection[int]) -> set[int]:
        """Return those of some nodes that ran at some time during a fault."""
        begin_s, end_s = self.span(fault)
        during = [x for x in self._evidence.samples if begin_s <= x.at_s <= end_s + SAMPLE_S]
        return {
            node
            for node in nodes
            if not during or any(x.states.get(node, "down") != "down" for x in during)
        }

    def outdated_s(self, fault: FaultTruth) -> float:
        """Return when the nodes of a fault were first asked after the others had taken a write; infinity if never.

        Only from then on can a stale read show.
        """
        begin_s, end_s = self.span(fault)
        inside = {self.names(node) for node in fault.nodes}
        outside = (x for x in self.writes if x.node not in inside)
        acked_s = min((x.ended_s for x in outside if x.began_s > begin_s + ONSET_S), default=end_s)
        lines = [self._at[node] for node in self.running(fault, self.served & set(fault.nodes))]
        asked_s = min(one.next_s(acked_s) for one in lines or [self._anywhere])
        return asked_s if asked_s < end_s else math.inf

    def _sides(self, fault: FaultTruth) -> list[set[int]]:
        """A node that serves no clients, such as a controller, belongs to no side."""
        own = self.served.intersection(fault.nodes)
        others = self.served - own
        sides = [own, others]
        if named := re.search(r"--peer (\S+)", fault.text):
            peers = {node for node in others if self.names(node) in named[1].split(",")}
            sides = [own, peers, others - peers if fault.action == "net-partition" else set()]
        elif fault.action in _EACH_ALONE:
            sides = [*({node} for node in sorted(own)), others]
        elif fault.action == "net-bridge":  # a fault does not record which nodes form each half
            sides = [own, *({node} for node in sorted(others))]
        return [side for side in sides if side]
