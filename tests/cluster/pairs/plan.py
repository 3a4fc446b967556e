"""Draws pairs of faults from the registry. A new fault with `--for` joins without a change here."""

from dataclasses import dataclass
from random import Random

from cluster.emulator.faults.table import ACTIONS, Action

HOUR_MS = 3_600_000
LEFT_OUT = {
    "churn": "it replaces the nodes that the other fault names",
    "fault": "it needs the recipe of a real server",
    "disk-lie": "a later kill loses data for good",
    "client-compact": "it strikes once, at its end",
    "client-move-leader": "it needs a topic",
}
LASTING = [verb for verb in ACTIONS if "for_ms" in verb.options and verb.name not in LEFT_OUT]

MILD = {"delay_ms": 2, "rate": 5_000_000, "odds": 10, "share": 90, "speed": 150}
"""With these values, the nodes of a fault keep working."""
HARSH = {"delay_ms": 60_000, "rate": 1, "odds": 100, "share": 1, "speed": 0}
"""With these, whatever a fault leaves behind outlasts every wait of a test."""
_NEVER_MILD = ("disk-fail",)
_FURTHER = {
    "net-cut": {"peer": "all"},
    "disk-full": {"writes": "all"},
    "disk-at": {"point": "wal.sync.before", "effect": "stall"},
}
_OF_ALL = ("storm", "burst", "net-ring")
_NEED_FIVE_NODES = ("net-ring", "file-swap")


@dataclass(frozen=True)
class Fault:
    verb: Action
    nodes: tuple[int, ...]
    options: dict
    is_mild: bool

    @property
    def selector(self):
        return ",".join(f"n{node}" for node in self.nodes)

    def __str__(self):
        return self.verb.line(self.selector, self.options)


def can_be_mild(verb):
    return verb.name not in _NEVER_MILD and not MILD.keys().isdisjoint(verb.options)


def fault_of(verb, node, size, *, is_mild, **further):
    """Return a fault that lasts for an hour, on one node if the verb allows that."""
    values = MILD if is_mild else HARSH
    options = {name: values[name] for name in verb.options if name in values}
    options |= {"requests": "Put"} if "requests" in verb.options else {}
    options |= {"for_ms": HOUR_MS, **_FURTHER.get(verb.name, {}), **further}
    nodes = (node, node % size + 1) if verb.name == "file-swap" else (node,)
    return Fault(
        verb, tuple(range(1, size + 1)) if verb.name in _OF_ALL else nodes, options, is_mild
    )


@dataclass(frozen=True)
class Pair:
    ending: Fault
    staying: Fault
    ending_is_first: bool
    leader: int

    @property
    def expires(self):
        return self.ending.options["for_ms"] < HOUR_MS

    def __str__(self):
        order = "first" if self.ending_is_first else "second"
        return f"`{self.ending}` (set {order}) ends under `{self.staying}`, n{self.leader} leads"


class Plan:
    """The cluster and the pairs of one seed."""

    def __init__(self, seed):
        self.seed, self._rng = seed, Random(f"pairs of {seed}")
        self.size = self._rng.choice((3, 3, 3, 5))
        self.has_ports = self._rng.random() < 0.4
        self._verbs = [
            verb
            for verb in LASTING
            if (self.has_ports or verb.group != "client")
            and (self.size == 5 or verb.name not in _NEED_FIVE_NODES)
        ]

    def __str__(self):
        return f"seed {self.seed}: {self.size} nodes" + (", with ports" if self.has_ports else "")

    def next_pair(self):
        """Faults of one group share the most code, and so do two of one verb. So these are drawn more often."""
        rng, size = self._rng, self.size
        one = rng.choice(self._verbs)
        kin = [verb for verb in self._verbs if verb.group == one.group]
        other = rng.choice(rng.choices((self._verbs, kin, [one]), (5, 4, 1))[0])
        node = rng.randint(1, size)
        further = {"for_ms": 1_500} if rng.random() < 0.3 else {}
        if "messages" in one.options and rng.random() < 0.3:
            further["messages"] = "Append"
        ending = fault_of(
            one, node, size, is_mild=can_be_mild(one) and rng.random() < 0.2, **further
        )
        place = rng.choice((node, rng.randint(1, size)))
        staying = fault_of(other, place, size, is_mild=can_be_mild(other) and rng.random() < 0.7)
        return Pair(
            ending, staying, rng.random() < 0.5, rng.choice((node, place, rng.randint(1, size)))
        )
