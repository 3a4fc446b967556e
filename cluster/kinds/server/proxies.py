"""The supervisor's side of the proxies of real servers (`cluster.kinds.server.host.proxy`)."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import ClassVar, Final, override

from cluster.common.exits import CommandError
from cluster.emulator.faults.table import Action
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.inject.faults import Injector, Procedure, Running
from cluster.emulator.supervisor.operations import ANSWER_TIMEOUT_S, Operation, Operations, together
from cluster.external.proxy.client_rules import ClientRule, write_client_rules
from cluster.kinds.server.declared import forget_standing, run_declared
from node.faults.rules import Rule
from wal.common.system.clock import monotonic

LINK_STRIKES: Final = "TCP reads and connections hit"
"""What the proof of a fault of links counts, because a proxy cannot tell messages apart."""
_BYPASSES_MAX: Final = 16


class Proxies(Injector):
    """Gives the proxies their rules, and remembers what went around them."""

    procedures: ClassVar[Mapping[str, Procedure]] = {DECLARED: run_declared}

    def __init__(self, operations: Operations) -> None:
        super().__init__(operations)
        forget_standing(operations)
        self.bypasses: list[str] = []
        """Since the start of the cluster: the recipe stays wrong when a node restarts."""

    @override
    def step(self) -> None:
        """Add an event for each new bypass."""
        for snapshot in self._operations.observer.snapshots():
            if snapshot.server:
                for text in snapshot.server.bypasses:
                    if text not in self.bypasses and len(self.bypasses) < _BYPASSES_MAX:
                        self.bypasses.append(text)
                        self._operations.events.add(
                            "bypass",
                            text,
                            cause="system",
                            node=snapshot.node,
                            effect="network faults prove nothing",
                        )

    @override
    def counts(self, verb: Action) -> str:
        """See `Injector`."""
        return LINK_STRIKES if verb.group == "net" else verb.counts

    @override
    def amend(self, fault: Running) -> None:
        """See `Injector`. A fault of links proves nothing if a server has gone around its proxy."""
        if self.bypasses and fault.verb.group == "net":
            fault.bypass = self.bypasses[0]

    @override
    def share_client_rules(self, rules: Sequence[ClientRule]) -> None:
        """See `Injector`."""
        with contextlib.suppress(FileNotFoundError):  # the run directory was removed
            write_client_rules(self._operations.gateways.run_dir, list(rules))

    @override
    def settle_client_rules(self) -> Operation:
        """See `Injector`."""
        yield from together([self.tell_rules(node) for node in self._operations.processes])
        return []

    @override
    def tell_rules(self, node: int, rules: Sequence[Rule] = ()) -> Operation:
        """Wait until a proxy applies the written rules to all connections. A frozen or dead one does so later."""
        process, deadline = self._operations.processes[node], monotonic() + ANSWER_TIMEOUT_S
        with contextlib.suppress(CommandError):  # it has ended, or is late
            for _ in self._settle(node):
                if process.state is ProcessState.FROZEN or monotonic() > deadline:
                    break
                yield
            else:
                return
        self._operations.observer.tell(node, "rules", {})  # unlike the first, it does not expire

    def _settle(self, node: int) -> Operation:
        order = yield from self._operations.asked(node, "rules", {})
        while not (yield from self._operations.asked(node, "settled", order)):
            yield
