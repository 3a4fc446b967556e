"""Turns the rules of the group `net` into shapers for streams, and counts their strikes."""

import mmap
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from cluster.external.proxy.listener import Shaper
from node.faults.rules import COUNTED_MAX, Link, Rule
from node.raft.types import FOREVER
from wal.faults.draws import Stream


class Links:
    """The links from and to one node."""

    def __init__(self, run_dir: Path, node: int) -> None:
        """Begin without faults."""
        self.shapers: dict[Link, Shaper] = {}
        self.strikes = Counter[int]()
        """By fault: the pieces and new connections that it held back."""
        self._run_dir, self._node = run_dir, node
        self._rules: dict[Link, list[Rule]] = {}

    @property
    def has_cuts(self) -> bool:
        """Whether any link is cut now."""
        return any(shaper.is_closed for shaper in self.shapers.values())

    def cut_with(self, other: int) -> Shaper | None:
        """Return the cut that stops a `connect` of another node. Its handshake needs both directions."""
        both = map(self.shapers.get, ((other, self._node), (self._node, other)))
        return next((shaper for shaper in both if shaper and shaper.is_closed), None)

    def follow(self, rules: Iterable[Rule], now: int) -> int:
        """Set the shapers for this time. Return when they change next (monotonic ns), or `FOREVER`."""
        before, self._rules, changes, standing = self._rules, {}, [FOREVER], set()
        for rule in rules:
            standing.add(rule.fault)
            changes += [rule.from_ns, rule.until_ns]
            if rule.every_ns and now < rule.until_ns:
                changes.append(now + rule.every_ns - (now - rule.from_ns) % rule.every_ns)
            if rule.is_on(now):
                for link in rule.links:
                    if self._node in link:
                        self._rules.setdefault(link, []).append(rule)
        self.shapers = {
            link: self.shapers[link] if own == before.get(link) else self._shaper(link, own)
            for link, own in self._rules.items()
        }
        ended = [fault for fault in self.strikes if fault not in standing]
        for fault in ended[: max(0, len(self.strikes) - COUNTED_MAX)]:
            del self.strikes[fault]
        return min(at for at in changes if at > now)

    def _shaper(self, link: Link, rules: list[Rule]) -> Shaper:
        jitters = [(Stream(x.seed, "net", *link), x.by_ns) for x in rules if x.effect == "jitter"]
        rate = min((rule.rate for rule in rules if rule.effect == "bandwidth"), default=0)
        return Shaper(
            is_closed=any(rule.effect in ("cut", "jam") for rule in rules),
            delay_s=sum(rule.by_ns for rule in rules if rule.effect == "delay") / 1e9,
            jitter_s=lambda: sum(draws.below(most) for draws, most in jitters) / 1e9,
            rate=rate,
            busy_until_s=self._shared_number(link) if rate else None,
            count=lambda: self.strikes.update({rule.fault for rule in rules}),
        )

    def _shared_number(self, link: Link) -> memoryview[float]:
        """A link has connections at the proxies of both nodes, and all of them share its bandwidth.

        There is no lock, because a node may be frozen. A lost update lets one slice pass early.
        """
        with (self._run_dir / f"link-{link[0]}-{link[1]}.busy").open("a+b") as file:
            file.truncate(8)
            return memoryview(mmap.mmap(file.fileno(), 8)).cast("d")
