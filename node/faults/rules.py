"""Faults of the network and of the clock, as rules with a beginning and an end.

Theory of operation. The supervisor writes the rules of all standing faults into `RUN_DIR/rules.json`. A node
reads this file at its start, and again when the supervisor tells it to. So a node that restarts behind a
partition stays behind it. Times are ns on the machine's monotonic clock, so a rule ends without any message.

The sender of a message applies the rules of a link. `FaultRules` only decides, and does no I/O. So the
simulator uses it too. It counts how often each fault took effect, which is the fault's proof.

Each fault decides its own `Wait` for a message, whatever the other faults of the link do. So when one of them
ends, `leaves_at` can take its share out, and the messages under way go on as under the others alone.

A hit is one occasion on which a fault took effect. A cut drops the messages of a link. A hold keeps a node's messages
until a person delivers them. A paced message crosses its link in pieces (`node.transport.paced`).
"""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from wal.common.devices import Device
from wal.faults.draws import Stream

RULES_FILE: Final = "rules.json"
COUNTED_MAX: Final = 64
"""A node reports the hits of so many faults: twice as many as can stand at once."""
_COPIES_MAX: Final = 4
"""Copies of one message, however many faults duplicate it."""
_QUEUE_NS: Final = 1_000_000_000
"""A narrow link drops a message that would wait longer, as a router with a full buffer does."""

LinkEffect = Literal[
    "cut",
    "jam",
    "loss",
    "duplicate",
    "replay",
    "reorder",
    "delay",
    "jitter",
    "bandwidth",
    "corrupt",
]
ClockEffect = Literal["jump", "drift", "strobe"]
Link = tuple[int, int]
"""Sender and receiver."""


@dataclass(frozen=True, slots=True)
class Rule:
    """What a fault does to `links`, or to the `clocks` of nodes. Each effect uses only some fields."""

    fault: int
    effect: LinkEffect | ClockEffect | Literal["hold"]
    """A hold keeps all messages of the nodes in `clocks`, and stops their timers (`node.process.single_step`)."""
    from_ns: int
    until_ns: int
    links: tuple[Link, ...] = ()
    clocks: tuple[int, ...] = ()
    messages: tuple[str, ...] = ()
    """Names of the message types that it affects; empty: all."""
    odds: int = 100
    """Percent of these messages that it affects."""
    by_ns: int = 0
    every_ns: int = 0
    """A link's rule is on for this time, then off for this time. A strobe jumps so often."""
    rate: int = 0
    """bandwidth: bytes per second. drift: percent of the true speed."""
    seed: int = 0

    def is_on(self, now: int) -> bool:
        """Tell whether a link's rule applies at this time."""
        # A rule with `every_ns` alternates: it is on in the even periods since its start, and off in the odd ones.
        is_pause = self.every_ns and (now - self.from_ns) // self.every_ns % 2
        return self.from_ns <= now < self.until_ns and not is_pause

    def applies_to(self, kind: str, now: int) -> bool:
        """Tell whether a link's rule applies to a type of message at this time."""
        return self.is_on(now) and (not self.messages or kind in self.messages)

    def gain(self, now: int) -> int:
        """Return how many ns a clock has gained by this rule until `now`; negative if it has lost."""
        passed = max(0, min(now, self.until_ns) - self.from_ns)
        if self.effect == "jump":
            return self.by_ns if passed else 0
        if self.effect == "drift":
            # `rate` is the clock's speed in percent. At 110, it gains a tenth of the time that has passed.
            return passed * (self.rate - 100) // 100
        # A strobe stops the clock, and lets it jump to the true time at the end of each period.
        return -(passed % self.every_ns) if now < self.until_ns else 0


def encode_rules(rules: Iterable[Rule]) -> str:
    """Return rules as JSON."""
    return json.dumps([asdict(rule) for rule in rules])


def write_rules(run_dir: Path, rules: Iterable[Rule]) -> None:
    """Replace the rules of a cluster. They need not survive a crash. Raises OSError."""
    temporary = run_dir / f"{RULES_FILE}.new"
    temporary.write_text(encode_rules(rules), encoding="ascii")
    temporary.replace(run_dir / RULES_FILE)


def read_rules(run_dir: Path) -> list[Rule]:
    """Return the rules of a cluster. Raises OSError."""
    try:
        return _decoded((run_dir / RULES_FILE).read_bytes())
    except FileNotFoundError:
        return []


def rules_for(args: Mapping[str, Any], run_dir: Path) -> list[Rule]:
    """Return the rules for the admin command `rules`: those in its arguments, or else those in the file.

    The request carries them if the fault `node descriptors` keeps the node from opening files. Raises OSError.
    """
    if "rules" not in args:
        return read_rules(run_dir)
    try:
        return _decoded(args["rules"])
    except (KeyError, TypeError, ValueError, AttributeError, RecursionError) as error:
        raise OSError(f"the rules are malformed: {error}") from None


def _decoded(text: str | bytes) -> list[Rule]:
    """Decode rules from JSON, and turn its lists back into tuples."""
    found = json.loads(text)
    for rule in found:
        rule.update({name: tuple(rule[name]) for name in ("clocks", "messages")})
        rule["links"] = tuple(map(tuple, rule["links"]))
    return [Rule(**rule) for rule in found]


class Wait(NamedTuple):
    """One fault keeps a message until `until_ns`, or delays it by `by_ns` after all faults have let it go."""

    fault: int
    until_ns: int = 0
    by_ns: int = 0


class Transit(NamedTuple):
    """One copy of a message: when it was sent, and what it waits for."""

    sent_ns: int
    waits: tuple[Wait, ...] = ()

    def after(self, wait: Wait) -> Transit:
        """Return it with a further wait."""
        return Transit(self.sent_ns, (*self.waits, wait))


class Fate(NamedTuple):
    """When each copy of a message leaves (ns; no copy: it is lost), and the bit that flips in it."""

    leaves: list[int]
    bit: int | None
    faults: set[int]
    """The faults that have hit it."""
    transits: Sequence[Transit] = ()
    """The reasons for `leaves`, to be asked again when the rules change."""


class FaultRules:
    """The rules of one node, and its clock (a `node.ports.Clock`). Main thread."""

    def __init__(self, node: int, true_ns: Callable[[], int]) -> None:
        """Begin without rules. `true_ns` is the machine's monotonic clock."""
        self.true_ns = true_ns
        self.links: dict[int, list[Rule]] = {}
        """The rules for messages to each peer."""
        self.clock_rules: list[Rule] = []
        self.holds: list[Rule] = []
        self.has_faults = False
        """Whether any node has a rule. Then none may quiesce, because the beat that wakes it may not arrive."""
        self.offset_ns = 0
        """How far faults have moved the node's clock ahead. It stays after a fault: this clock must not go back."""
        self.hits: dict[int, int] = {}
        """By fault: messages that it affected, or readings of the clock that it changed."""
        self._node = node
        self._cuts: list[Rule] = []
        """The cuts of the whole cluster, including those of other nodes' links (`is_cut`)."""
        self._gains: dict[int, int] = {}
        """For each clock fault, the ns by which it had moved the clock at the last reading."""
        self.read_ns = 0
        """The last reading of a clock that has a fault."""
        self._draws: dict[int, Stream] = {}
        """The random numbers of each fault in the current rules. So a fault that is missing here has ended."""
        self._queues = defaultdict[tuple[int, int], Device](Device)
        """By fault and peer, for the faults that keep messages in order."""

    def replace(self, rules: Iterable[Rule]) -> None:
        """Replace all rules. `rules` are those of the whole cluster, and this node keeps the ones that concern it.

        A fault that continues keeps its random stream, its queues and its effect on the clock. The hit counts of
        ended faults stay for the status, and the oldest of them go when there are more than `COUNTED_MAX` counts.
        """
        # Read the clock under the old rules once more, so that their effect up to now is kept.
        self.read_ns = self.now_ns()
        self.links = {}
        self.clock_rules = []
        self.holds = []
        self._cuts = []
        draws: dict[int, Stream] = {}
        for rule in rules:
            draws[rule.fault] = self._draws.get(rule.fault) or Stream(rule.seed, "net", self._node)
            if rule.effect == "cut":
                self._cuts.append(rule)
            if rule.effect == "hold":
                if self._node in rule.clocks:
                    self.holds.append(rule)
                continue
            if self._node in rule.clocks:
                self.clock_rules.append(rule)
            for sender, receiver in rule.links:
                if sender == self._node:
                    self.links.setdefault(receiver, []).append(rule)
        self._draws = draws
        self.has_faults = bool(draws)
        self._gains = {rule.fault: self._gains.get(rule.fault, 0) for rule in self.clock_rules}
        # Drop the queues of the faults that have ended. A key is a fault and a peer.
        for key in [key for key in self._queues if key[0] not in draws]:
            del self._queues[key]
        ended = [fault for fault in self.hits if fault not in draws]
        for fault in ended[: max(0, len(self.hits) - COUNTED_MAX)]:
            del self.hits[fault]

    @property
    def held_until_ns(self) -> int:
        """When the last hold of this node ends; 0 without one."""
        return max((rule.until_ns for rule in self.holds), default=0)

    def is_held(self) -> bool:
        """Tell whether the node's messages and timers are held now."""
        return bool(self.holds) and self.true_ns() < self.held_until_ns

    def count_held(self) -> set[int]:
        """Count one hit for each active hold, because a message is being held. Return the numbers of those faults."""
        for rule in self.holds:
            self._count(rule)
        return {rule.fault for rule in self.holds}

    def now_ns(self) -> int:
        """Return the machine's clock as the clock faults have changed it.

        It never goes back: if a fault would set it back, it stands still instead.
        """
        now = self.true_ns()
        if not self.clock_rules:
            return now + self.offset_ns
        for rule in self.clock_rules:
            # Add only what the rule has gained since the last reading.
            if change := rule.gain(now) - self._gains[rule.fault]:
                self._gains[rule.fault] += change
                self.offset_ns += change
                self._count(rule)
        # Never return less than the last reading. If that holds the clock still, the offset absorbs the difference.
        self.read_ns = max(self.read_ns, now + self.offset_ns)
        self.offset_ns = self.read_ns - now
        return self.read_ns

    def fate(self, peer: int, kind: str, size: int, *, is_paced: bool = False) -> Fate:
        """Apply the faults of the link to `peer` to one message, of the type `kind` and of `size` bytes.

        The result says when each copy leaves, which bit is corrupted, and which faults hit the message. Bandwidth
        limits are skipped for a paced message, because `crossed_at` applies them to each of its pieces.
        """
        now = self.true_ns()
        copies = [Transit(now)]
        bit = None
        faults = set()
        for rule in self.links.get(peer, ()):
            if not rule.applies_to(kind, now):
                continue
            draws = self._draws[rule.fault]
            # A rule hits only `odds` percent of the messages.
            if draws.below(100) >= rule.odds:
                continue
            if not copies and rule.effect != "cut":
                continue  # an earlier rule has dropped the message, and only a cut still counts it
            self._count(rule)
            faults.add(rule.fault)
            if rule.effect == "corrupt":
                bit = draws.below(8 * size)
            elif not (is_paced and rule.effect == "bandwidth"):
                copies = [new for copy in copies for new in self._moved(rule, copy, peer, size)]
                del copies[_COPIES_MAX:]
        return Fate([self.leaves_at(copy) for copy in copies], bit, faults, copies)

    def leaves_at(self, transit: Transit) -> int:
        """Return when a message leaves: at the latest `until_ns` of its waits, plus the sum of their delays.

        The waits of faults that have ended are ignored.
        """
        at_ns, by_ns = transit.sent_ns, 0
        for wait in transit.waits:
            is_active = wait.fault in self._draws
            if is_active:
                at_ns = max(at_ns, wait.until_ns)
                by_ns += wait.by_ns
        return at_ns + by_ns

    def late_cuts(self, peer: int, kind: str, transit: Transit) -> set[int]:
        """Return the cuts that began while a delayed message was waiting, and count a hit for each.

        The caller drops the message if there are any.
        """
        # A message that no fault has delayed left at once, so a later cut cannot catch it.
        if not transit.waits:
            return set()
        now = self.true_ns()
        rules = self.links.get(peer, ())
        late = [rule for rule in rules if rule.effect == "cut" and rule.from_ns > transit.sent_ns]
        cuts = [rule for rule in late if rule.applies_to(kind, now)]
        for rule in cuts:
            self._count(rule)
        return {rule.fault for rule in cuts}

    def is_cut(self, link: Link, kind: str = "") -> bool:
        """Tell whether a cut drops messages of the type `kind` on `link` now. This does not count a hit.

        `link` may be any link of the cluster, including one that leads to this node.
        """
        return any(
            link in rule.links and rule.applies_to(kind, self.true_ns()) for rule in self._cuts
        )

    def narrows(self, peer: int, kind: str) -> bool:
        """Tell whether a rule limits the bandwidth for a type of message."""
        return bool(self._narrowing(peer, kind))

    def crossed_at(self, peer: int, kind: str, size: int) -> int | None:
        """Queue one piece of a paced message under the link's bandwidth limits, and return when it will have crossed.

        Return 0 if no limit applies, and None if the link is cut.
        """
        now = self.true_ns()
        rules = self.links.get(peer, ())
        if any(rule.effect == "cut" and rule.applies_to(kind, now) for rule in rules):
            return None
        narrow = self._narrowing(peer, kind)
        return max((self._occupy(rule, now, peer, size).until_ns for rule in narrow), default=0)

    def last_piece(self, peer: int, kind: str) -> Transit:
        """Return the bandwidth waits of the piece that `crossed_at` has just queued, for use with `leaves_at`."""
        waits = tuple(self._in_turn(rule, peer) for rule in self._narrowing(peer, kind))
        return Transit(self.true_ns(), waits)

    def _narrowing(self, peer: int, kind: str) -> list[Rule]:
        """Return the rules that limit the bandwidth for a type of message now."""
        now = self.true_ns()
        return [
            rule
            for rule in self.links.get(peer, ())
            if rule.effect == "bandwidth" and rule.applies_to(kind, now)
        ]

    def _occupy(self, rule: Rule, now: int, peer: int, size: int) -> Wait:
        """Put `size` bytes into the queue of a bandwidth fault, and return their wait."""
        self._queues[rule.fault, peer].carry(now, size, rule.rate)
        return self._in_turn(rule, peer)

    def _in_turn(self, rule: Rule, peer: int) -> Wait:
        """Return the wait of the last message in the queue of a fault."""
        return Wait(rule.fault, min(self._queues[rule.fault, peer].free_ns, rule.until_ns))

    def _moved(self, rule: Rule, transit: Transit, peer: int, size: int) -> list[Transit]:
        """Apply one rule to one copy of a message, and return what results: no copy, a delayed one, or two."""
        draws = self._draws[rule.fault]
        key = (rule.fault, peer)
        now = transit.sent_ns
        match rule.effect:
            case "jam":
                wait = Wait(rule.fault, rule.until_ns)
            case "duplicate" | "replay":
                return [transit, transit.after(Wait(rule.fault, by_ns=rule.by_ns))]
            case "delay":
                wait = Wait(rule.fault, by_ns=rule.by_ns)
            case "reorder":
                wait = Wait(rule.fault, by_ns=draws.below(rule.by_ns))
            case "jitter":
                # The delay is random, but the queue keeps the messages in order.
                self._queues[key].occupy(now + draws.below(rule.by_ns), size, 0)
                wait = self._in_turn(rule, peer)
            case "bandwidth" if self._queues[key].free_ns < now + _QUEUE_NS:
                wait = self._occupy(rule, now, peer, size)
            case _:
                # A cut, a loss, or a bandwidth limit whose queue is full drops the message.
                return []
        return [transit.after(wait)]

    def _count(self, rule: Rule) -> None:
        self.hits[rule.fault] = self.hits.get(rule.fault, 0) + 1
