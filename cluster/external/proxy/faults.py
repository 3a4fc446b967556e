"""The faults between one gateway and its clients: what stands now, and what happens to each request.

The listener applies the faults of connections. The server of an API asks `request` about each request, and puts
what it can do to its streams into `verbs`. The supervisor begins and ends every fault.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from cluster.common.files.arrivals import open_arrivals
from cluster.common.files.copies import Incarnation
from cluster.common.files.endpoints import FirstClient
from cluster.common.files.nics import Way
from cluster.external.proxy.callers import Callers
from cluster.external.proxy.client_rules import HELD_ONE_ENDED, OVERTAKEN, ClientRule, Tally
from wal.faults.draws import Stream

_EARLY: Final = "fail", "fail-part", "before", "apply-late"
"""These effects strike when a request arrives. The others need its successful reply."""
_HOLDING: Final = "before", "pause"


class PortFaults:
    """The faults of one gateway. For one event loop."""

    def __init__(self, run_dir: Path, node: int, api: str = "etcd") -> None:
        """Begin without faults."""
        self.rules: tuple[ClientRule, ...] = ()
        self.ways: tuple[Way | None, Way | None] = None, None
        """The emulated hardware for requests and for replies. A change takes effect at `replace`."""
        self.listeners: list[Callable[[], None]] = []
        """Called when the rules have changed."""
        self.verbs: dict[str, Callable[[ClientRule], None]] = {}
        """By effect: called once for a new or changed rule. Each calls `strike` for whatever it hits."""
        self.callers = Callers(run_dir)
        self.first_client = FirstClient(run_dir)
        self._arrivals = open_arrivals(run_dir)
        self._run_dir, self._node, self._api = run_dir, node, api
        self._draws: dict[int, Stream] = {}
        self._changed = asyncio.Event()

    def replace(self, rules: Iterable[ClientRule]) -> None:
        """Take the rules of the whole cluster instead of the earlier ones."""
        known = self.rules
        self.rules = tuple(
            rule for rule in rules if self._node in rule.nodes and rule.api in ("", self._api)
        )
        self._draws = {
            rule.fault: self._draws.get(rule.fault) or Stream(rule.seed, "client", self._node)
            for rule in self.rules
        }
        for rule in self.rules:
            if rule not in known and rule.effect in self.verbs:
                self.verbs[rule.effect](rule)
        for listener in self.listeners:
            listener()
        self._changed.set()
        self._changed.clear()

    def note_stopped(self) -> None:
        """Tell a test that a fault has stopped a client's connection or bytes, which the server will not see now."""
        self._arrivals[self._node] = max(self._arrivals[self._node], time.monotonic_ns())

    def rules_for(self, port: int) -> tuple[ClientRule, ...]:
        """Return the rules that apply to the connection from a port."""
        return (
            ()
            if self.rules and self.callers.spares(self.callers.incarnation_at(port))
            else self.rules
        )

    def strike(self, rule: ClientRule) -> bool:
        """Count a strike. Return False if it must not happen, because the fault is used up or over."""
        return Tally(self._run_dir, rule.fault, rule.times).add(self._node)

    def request(
        self,
        kind: str,
        *,
        incarnation: Incarnation | None = None,
        has_reply: bool = True,
        concerns: Callable[[ClientRule], bool] = lambda _: True,
    ) -> ClientRule | None:
        """Return the fault that hits this request. The oldest wins. `concerns` compares its key or topic.

        `incarnation` is its sender, if that is a copy of a service. An `_EARLY` one is counted.
        For the others, the caller calls `strike` when it has a successful reply.
        """
        for rule in self.rules:
            is_early = rule.effect in _EARLY
            if kind not in rule.requests or not rule.selects(incarnation) or not concerns(rule):
                continue
            if rule.nth > 1 and Tally.of_skipped(self._run_dir, rule).add():
                continue
            is_drawn = (has_reply or is_early) and self._draws[rule.fault].below(100) < rule.odds
            if is_drawn and not self._is_spent(rule) and (not is_early or self.strike(rule)):
                return rule
        return None

    async def hold(self, rule: ClientRule, incarnation: Incarnation | None) -> None:
        """Tell the supervisor whose request a fault holds, and wait until the fault releases it."""
        Tally.of_held(self._run_dir, rule.fault).add(incarnation.copy if incarnation else 0)
        while rule in self.rules:
            await self._changed.wait()

    def note_activity(self, overtakes: Callable[[ClientRule], bool] = lambda _: False) -> None:
        """Tell the faults that hold a request that another one has come or ended."""
        for rule in self.rules:
            if rule.effect in _HOLDING:
                mark = OVERTAKEN if overtakes(rule) else 0
                Tally.of_others(self._run_dir, rule.fault).add(mark)

    def note_mark(self, mark: int) -> None:
        """Give the faults that hold a request a mark of `Tally.of_others`."""
        for rule in self.rules:
            if rule.effect in _HOLDING:
                Tally.of_others(self._run_dir, rule.fault).add(mark)

    def note_end_of_held(self, fault: int) -> None:
        """Tell a fault that the request which it has held has ended."""
        Tally.of_others(self._run_dir, fault).add(HELD_ONE_ENDED)

    def _is_spent(self, rule: ClientRule) -> bool:
        try:
            return Tally(self._run_dir, rule.fault, rule.times).is_used_up()
        except FileNotFoundError:  # the fault is over
            return True
