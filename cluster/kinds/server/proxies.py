"""The supervisor's side of the proxies of real servers (`cluster.kinds.server.host.proxy`)."""

from __future__ import annotations

import contextlib
from typing import Final

from cluster.supervisor.operations import ANSWER_TIMEOUT_S, Operation, Operations
from cluster.system.exits import CommandError
from cluster.view.frames import ProcessState
from wal.common.system.clock import monotonic

LINK_STRIKES: Final = "TCP reads and connections hit"
"""What the proof of a fault of links counts, because a proxy cannot tell messages apart."""
_BYPASSES_MAX: Final = 16


class Proxies:
    """Gives the proxies their rules, and remembers what went around them."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self.bypasses: list[str] = []
        """Since the start of the cluster: the recipe stays wrong when a node restarts."""

    def step(self) -> None:
        """Add an event for each new bypass."""
        for snapshot in self._operations.observer.snapshots():
            for text in snapshot.server.bypasses if snapshot.server else ():
                if text not in self.bypasses and len(self.bypasses) < _BYPASSES_MAX:
                    self.bypasses.append(text)
                    self._operations.events.add(
                        "bypass", text, cause="system", node=snapshot.node,
                        effect="faults of links prove nothing",
                    )  # fmt: skip

    def tell_rules(self, node: int) -> Operation:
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
