"""How faults reach the switch. The listeners on loopback still get the faults of clients, as proxies do."""

import time
from collections.abc import Sequence
from typing import Final, override

from cluster.emulator.faults.table import Action
from cluster.emulator.supervisor.inject.faults import Running
from cluster.emulator.supervisor.operations import ANSWER_TIMEOUT_S, Operation, Operations
from cluster.external.proxy.client_rules import ClientRule
from cluster.kinds.packets.supervision import SwitchSupervision
from cluster.kinds.server.proxies import Proxies
from node.faults.rules import Rule

_STRIKES: Final = {"net": "packets hit", "client": "packets and connections hit"}


class SwitchInjector(Proxies):
    """See `Injector`."""

    def __init__(self, operations: Operations) -> None:
        super().__init__(operations)
        assert isinstance(operations.supervision, SwitchSupervision)
        self._switch = operations.supervision

    @override
    def counts(self, verb: Action) -> str:
        """See `Injector`."""
        return _STRIKES.get(verb.group, verb.counts)

    @override
    def amend(self, fault: Running) -> None:
        """See `Injector`."""
        if packets := self._switch.counts.of_fault(fault.number):
            fault.strikes["switch"] = packets

    @override
    def rules_changed(self) -> Operation:
        """See `Injector`."""
        yield from self._ordered("rules")

    @override
    def tell_rules(self, node: int, rules: Sequence[Rule] = ()) -> Operation:
        """See `Injector`. The hosts do not apply them."""
        yield from ()

    @override
    def share_client_rules(self, rules: Sequence[ClientRule]) -> None:
        """See `Injector`."""
        super().share_client_rules(rules)
        self._switch.order("rules")

    @override
    def settle_client_rules(self) -> Operation:
        """See `Injector`."""
        yield from self._ordered("rules")
        return (yield from super().settle_client_rules())

    @override
    def losing_power(self, node: int, ending: Operation) -> Operation:
        """See `Injector`."""
        yield from self._ordered(f"power {node} failing")
        try:
            return (yield from ending)
        finally:
            is_alive = self._operations.processes[node].alive
            self._switch.order(f"power {node} {'on' if is_alive else 'off'}")

    def _ordered(self, text: str) -> Operation:
        order, deadline = self._switch.order(text), time.monotonic() + ANSWER_TIMEOUT_S
        while not self._switch.has_obeyed(order) and time.monotonic() < deadline:
            yield
