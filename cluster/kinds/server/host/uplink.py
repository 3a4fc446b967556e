"""A host on the packet switch: it moves into its node's namespace, and keeps its listeners on loopback.

The listeners are bound before the move, on the machine and in the clients' namespace. Every caller there is a client.
Its connection goes on inside the node's namespace, so it does not pass the switch. The listener books the node's NIC.
"""

import asyncio

from cluster.external.proxy.guard import Guard
from cluster.external.switch.counts import Counts
from cluster.external.switch.entry import BOOT, NEW_NET, Ticket, set_namespace, take_names
from cluster.kinds.server.host.client_listeners import ClientListeners
from cluster.kinds.server.layout import Layout
from node.config import EVERYBODY, NodeConfig
from node.console import say
from node.status.metrics import NodeSnapshot
from node.transport.admin import Verb


class Uplink:
    """In place of the `Proxy`. For the event loop of the main thread, which must still be the only one at `open`."""

    def __init__(self, config: NodeConfig, layout: Layout, api: str) -> None:
        self._node, self._run_dir = int(config.node), config.run_dir
        self.listeners = ClientListeners(self._run_dir, self._node, layout, api)
        self.verbs: dict[str, Verb] = {"rules": self._on_rules, "settled": lambda *_: True}
        self._guard = Guard(self._run_dir, config.open_to)
        self._counts = Counts(config.run_dir)

    async def open(self) -> None:
        """Take the ports, and enter the namespace. Raises OSError."""
        self.listeners.bind(self._guard)
        self._ticket = ticket = Ticket(self._run_dir, self._node, BOOT)
        set_namespace(ticket.clients, NEW_NET)
        self.listeners.bind(
            Guard(self._run_dir, EVERYBODY)
        )  # only the owner can enter this namespace
        set_namespace(ticket.own, NEW_NET)
        ticket.release()
        try:
            take_names(self._run_dir, self._node)
        except OSError as error:  # most servers need no names
            say(f"warning: raftdeck cannot name the nodes here ({error.strerror}); use {{host}}")
        asyncio.get_running_loop().add_reader(ticket.lifeline, self._on_switch_ended)
        self.listeners.read_rules()

    def report(self, snapshot: NodeSnapshot, now_ns: int) -> NodeSnapshot:
        """Add the node's packets to a status."""
        return self.listeners.report(snapshot, now_ns, packets=self._counts.of_node(self._node))

    def _on_rules(self, *_: object) -> dict[str, int]:
        self.listeners.read_rules()
        return {}

    def _on_switch_ended(self) -> None:
        asyncio.get_running_loop().remove_reader(self._ticket.lifeline)
        self.listeners.failure = OSError("the packet switch has ended, so this node has no network")
