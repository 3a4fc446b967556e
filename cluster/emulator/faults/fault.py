"""One fault while it is active, and the rules that it means for links and clocks.

The supervisor, the simulator and the bench of other systems all use this.

A *verb* is a fault's command, such as `net delay`. A *link* is one direction between two nodes. A *rule* tells the
nodes what to do to some links or clocks, and when. A *strike* or *hit* is one occasion on which a fault took effect.
The *proof* is the text that reports them to the user, such as "messages hit: 12".
"""

import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, get_args

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.options import SELECTING, Options, message_kinds
from cluster.emulator.faults.shapes import between, halves, one_way, ring
from cluster.emulator.faults.table import Action
from cluster.emulator.status.faults import CutTruth, FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.selectors import select
from node.faults.rules import Link, LinkEffect, Rule
from node.raft.types import FOREVER
from wal.common.quantities import MS
from wal.faults.draws import Stream

BYPASSED: Final = "unknown: "
"""Begins the proof of a fault that traffic went around, or that is in doubt."""
SWITCH_ENDED: Final = "switch ended"
"""The kind of the event after which a run accuses nobody."""
DATA_OUTSIDE: Final = "data outside"
"""The kind of the event which says that a node keeps data where no power cut reaches it."""


@dataclass(slots=True)
class ActiveFault:
    """A fault that a verb has injected on some nodes, from `from_ns` until `until_ns` (monotonic)."""

    number: int
    verb: Action
    nodes: tuple[int, ...]
    given: Options
    """The options that the user gave. `peer` holds `NUMBERED` names: "n1,n2"."""
    seed: int
    from_ns: int
    began_unix_ms: int
    until_ns: int = FOREVER
    ended_unix_ms: int | None = None
    strikes: dict[Hashable, int] = field(default_factory=dict)
    """How often it took effect, by the source of the count."""
    notes: list[str] = field(default_factory=list)
    unnoticed: bool = False
    """Whether a node started from damaged files."""
    healed: bool = field(default=False, kw_only=True)
    now_ns: Callable[[], int] = field(default=time.monotonic_ns, kw_only=True)
    names: NodeNames = field(default=NUMBERED, kw_only=True)
    bypass: str = field(default="", kw_only=True)
    """How traffic went around this fault of links. Its hits then prove nothing."""
    doubt: str = field(default="", kw_only=True)
    """See `FaultTruth.doubt`."""
    is_repairable: bool = field(default=False, kw_only=True)
    """See `FaultTruth.is_repairable`."""
    own_files: list[CutTruth] = field(default_factory=list, kw_only=True)
    """See `FaultTruth.own_files`."""

    def __post_init__(self) -> None:
        """Set the end of the fault from its duration."""
        self.last_from(self.from_ns)

    def last_from(self, now: int) -> None:
        """Set the end of the fault to `now` (monotonic ns) plus its duration (`--for`), if it has one."""
        if self.option("for_ms"):
            self.until_ns = now + self.option("for_ms") * MS

    @property
    def is_over(self) -> bool:
        """Whether it has expired or was healed."""
        return self.healed or self.now_ns() >= self.until_ns

    @property
    def line(self) -> str:
        """The command line that injects this fault, with the nodes named as the user knows them."""
        given = {
            name: self.names.join(nodes_in(str(value))) if name in SELECTING else value
            for name, value in self.given.items()
        }
        return self.verb.line(self.names.join(self.nodes), given)

    def pause(self, seconds: float) -> Iterator[None]:
        """Yield until some time has passed or the fault is over, but at least once."""
        until = self.now_ns() + round(seconds * 1e9)
        yield
        while not self.is_over and self.now_ns() <= until:
            yield

    def option(self, name: str) -> int:
        """Return the value of a numeric option.

        The first that exists counts: the user's value, one that other options imply, the verb's default, and 0.
        """
        given = {**self.verb.implied(self.given), **self.given}
        return int(given.get(name, self.verb.options.get(name) or 0))

    def struck(self, times: int = 1) -> None:
        """Count that the fault has taken effect so many more times."""
        # The key None holds the direct count. Other keys hold the totals that others report, such as gateways.
        self.strikes[None] = self.strikes.get(None, 0) + times

    def status(self, members: Sequence[int], now: int) -> FaultTruth:
        """Return the fault's status at `now` (monotonic ns), as the dashboard and reports show it."""
        is_active = self.ended_unix_ms is None
        rules = [rule for rule in self.rules(members) if rule.is_on(now)] if is_active else []
        hits = sum(self.strikes.values())
        effect = f"{self.verb.counts}: {hits:,}" if hits else "no effect"
        # The fault may not have worked as intended, so its hits prove nothing.
        if self.bypass or self.doubt:
            hits = 0
            effect = BYPASSED + (self.bypass or self.doubt)
        is_timed = is_active and self.until_ns != FOREVER
        delays_ns = (rule.by_ns for rule in rules if rule.effect in ("delay", "jitter", "reorder"))
        return FaultTruth(
            number=self.number,
            action=self.verb.name,
            nodes=self.nodes,
            text=self.line,
            began_unix_ms=self.began_unix_ms,
            ended_unix_ms=self.ended_unix_ms,
            left_ms=max(0, self.until_ns - now) // MS if is_timed else None,
            strikes=hits,
            proof="; ".join([effect, *self.notes]),
            unnoticed=self.unnoticed,
            links=tuple(link for rule in rules for link in rule.links),
            # The rules of one fault differ only in their links and times, so the first speaks for all.
            sign=_sign(rules[0]) if rules else "",
            cut_messages=rules[0].messages if rules and _lets_none_arrive(rules[0]) else (),
            delay_ms=max(delays_ns, default=0) // MS,
            operation=str(self.given.get("on", "")),
            doubt=self.doubt,
            is_repairable=self.is_repairable,
            own_files=tuple(self.own_files),
        )

    def rules(self, members: Sequence[int]) -> list[Rule]:
        """Return the rules by which the nodes apply a fault of links or clocks; none for other faults."""
        group = self.verb.group
        # A verb without a duration, such as `net heal` or `net deliver`, acts once and leaves no rule.
        if group not in ("net", "clock") or "for_ms" not in self.verb.options:
            return []
        word: Any = self.verb.word
        if word == "hold":
            # A hold keeps back all that the nodes send. It also names their clocks, which stops their timers.
            links = one_way(self.nodes, members)
            return [Rule(self.number, word, self.from_ns, self.until_ns, links, self.nodes)]
        rule = Rule(
            self.number,
            # The other network faults, such as partition and ring, are cuts that differ in their links.
            word if group == "clock" or word in get_args(LinkEffect) else "cut",
            self.from_ns,
            self.until_ns,
            messages=message_kinds(self.given),
            odds=self.option("odds") or 100,
            by_ns=self.option("delay_ms") * MS,
            every_ns=self.option("every_ms") * MS,
            rate=self.option("rate") or self.option("speed"),  # of bandwidth, or of drift
            seed=self.seed,
        )
        if group == "clock":
            return [replace(rule, clocks=self.nodes)]
        if word == "swizzle":
            return self._swizzled(rule, members)
        return [replace(rule, links=self._links(members))]

    def _links(self, members: Sequence[int]) -> tuple[Link, ...]:
        """Return the directed links that this network fault affects, among the cluster's `members`."""
        peers = nodes_in(str(self.given["peer"])) if "peer" in self.given else members
        others = [node for node in members if node not in self.nodes]
        rng = Stream(self.seed, "shape")
        match self.verb.word:
            case "partition":
                second_side = peers if "peer" in self.given else others
                if both := self.names.join(node for node in second_side if node in self.nodes):
                    raise UsageError(f"net partition: {both} cannot be on both sides")
                # With `--peer`, the nodes on neither side form a third side.
                rest = [node for node in others if node not in second_side]
                return tuple(sorted({*between(self.nodes, others), *between(second_side, rest)}))
            case "mute":
                return one_way(self.nodes, peers)
            case "deaf":
                return one_way(peers, self.nodes)
            case "bridge":
                # Split the other nodes into two random halves. The selected nodes still reach both.
                order = rng.shuffled(others)
                return halves(order[::2] + order[1::2])
            case "ring":
                return ring(rng.shuffled(self.nodes))
            case _:
                return between(self.nodes, peers)

    def _swizzled(self, rule: Rule, members: Sequence[int]) -> list[Rule]:
        """Return one rule per node, so that the nodes are cut off one by one and reconnected in another order.

        This is FoundationDB's *swizzle*.
        """
        rng = Stream(self.seed, "shape")
        cut_order = rng.shuffled(self.nodes)
        heal_order = rng.shuffled(self.nodes)
        # n cuts and then n repairs, evenly spread over the duration, have 2n - 1 intervals between them.
        step_ns = self.option("for_ms") * MS // (2 * len(cut_order) - 1)
        return [
            replace(
                rule,
                links=between([node], members),
                from_ns=self.from_ns + position * step_ns,
                until_ns=self.until_ns - heal_order.index(node) * step_ns,
            )
            for position, node in enumerate(cut_order)
        ]


def with_peers(options: Options, frame: ClusterFrame, seed: int | None) -> Options:
    """Return the options with each selector, such as `--peer leader`, replaced by the names of its nodes."""
    resolved = dict(options)
    for name, value in options.items():
        if name in SELECTING:
            resolved[name] = NUMBERED.join(select(str(value), frame, seed=seed).nodes)
    return resolved


def nodes_in(names: str) -> tuple[int, ...]:
    """Return the numbers of the nodes in a text such as "n1,n3"."""
    return tuple(int(name[1:]) for name in names.split(","))


def _lets_none_arrive(rule: Rule) -> bool:
    """Tell whether the rule keeps every message that it matches from arriving intact while it is on."""
    return rule.effect in ("cut", "jam", "loss", "corrupt") and rule.odds == 100


def _sign(rule: Rule) -> str:
    """Return the label of a link's rule for the dashboard's table of links: at most four characters, such as "+50"."""
    if rule.effect in ("delay", "jitter"):
        ms = rule.by_ns // MS
        return f"+{ms}" if ms < 1_000 else f"+{ms // 1_000}s"
    if rule.effect == "cut":
        return "some" if rule.messages else "CUT"  # "some": only some types of messages are cut
    words = {
        "duplicate": "dup",
        "replay": "dup",
        "reorder": "mix",
        "bandwidth": "slow",
        "corrupt": "flip",
    }
    return words.get(rule.effect, rule.effect)
