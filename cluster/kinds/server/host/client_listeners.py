"""The listeners of a node on loopback, and what a `connect` meets there: a refusal, silence, or the server.

A listener must refuse until the server's port behind it is open. But a server may open a port and ask a peer to call
there at once, sooner than the proxy can notice. So the SYN filter lets the first call hang, and looks. If the server
listens by then, the call gets through. Otherwise the filter refuses for a while, and the caller learns it from its
next SYN, a second later. etcd and Kafka retry by themselves, so their listeners always refuse at once.

While a link of the node is cut, the filters that other nodes can reach are shut, and let in only those whom the cut
spares. On the packet switch, and outside the servers' private loopback, only clients call.
"""

import asyncio
import contextlib
import time
import traceback
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.common.files.arrivals import open_arrivals
from cluster.common.files.nics import CLIENT, SharedNics
from cluster.external.proxy.client_rules import ClientRule, read_client_rules
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Connection, Listener
from cluster.kinds.server.host.links import Links
from cluster.kinds.server.host.listeners import host_for
from cluster.kinds.server.host.relay import Relay
from cluster.kinds.server.host.syn_filter import SynFilter, Waiting, can_shut
from cluster.kinds.server.layout import Layout, check_free
from node.console import say
from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot
from node.system.connections import Dialer, listening_ports

PREDECESSOR_S: Final = 5.0
"""How long a host waits until the server of its last incarnation has released its ports."""
_LOOK_S_UNDER_CUT: Final = 0.005
"""A dropped SYN wakes nobody. So during a cut, a spared `connect` takes up to this much longer."""
_LOOK_S: Final = 0.02
_LOOK_S_MAX: Final = 0.25
"""While the server does not listen, the pauses grow to this: a node need not use all of its ports."""
_REFUSING_S: Final = 1.5
"""Linux repeats a SYN after 1 s."""

Ports = tuple[int, int]
"""Of a connection: the caller's and the listener's."""


class ClientListeners:
    """For the event loop of the main thread."""

    def __init__(
        self,
        run_dir: Path,
        node: int,
        layout: Layout,
        api: str,
        steer: Callable[[Connection], None] | None = None,
    ) -> None:
        """`api` is what the server speaks, if raftdeck knows it. Only the proxy has a `steer` (see `Listener`)."""
        self.links, self.cards = Links(run_dir, node), SharedNics(run_dir)
        self.faults = PortFaults(run_dir, node, api)
        self.faults.verbs["reset"] = self._reset
        self.hear: Callable[[Connection], None] = lambda _: self.note_arrival(time.monotonic_ns())
        """See `Relay`. The proxy replaces it, because not all of its callers are clients."""
        self._arrivals = open_arrivals(run_dir)
        self.wants_survey = asyncio.Event()
        """The proxy then finds the callers of `strangers`, and calls `let_in`."""
        self.failure: OSError | None = None
        """Another program has taken a port, a listener has crashed, or the switch has ended. The node must end."""
        self.joining: dict[Ports, int | None] = {}
        """The connections that are being let in, with their callers as far as they are known."""
        self._run_dir, self._node, self._ports, self._steer = run_dir, node, layout[node], steer
        self._awaits_first_call = steer is not None and not api and can_shut()
        self._for_peers: set[SynFilter] = set()
        """The SYN filters that other nodes can reach."""
        self._guards: dict[SynFilter, Guard] = {}
        self._listeners: dict[SynFilter, Listener] = {}
        self._closed: dict[SynFilter, int] = {}
        """The SYN filters without a server behind them, with the port on which it will listen."""
        self._refuses_until: dict[SynFilter, float] = {}
        self._changed = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()

    def bind(self, guard: Guard) -> list[SynFilter]:
        """Take the ports in the present namespace, where only clients call. Raises OSError."""
        gates = []
        for pair in self._ports.values():
            try:
                gate = SynFilter(pair.outer)
            except OSError as error:
                raise port_taken(pair.outer, error) from None
            self._closed[gate], self._guards[gate] = pair.inner, guard
            gates.append(gate)
        return gates

    def bind_for_peers(self, guard: Guard) -> None:
        """Take the ports in the present namespace, where both nodes and clients call. Raises OSError."""
        self._for_peers.update(self.bind(guard))

    def may_be_peer(self, connection: Connection) -> bool:
        """Tell whether a connection has come to a listener that other nodes can reach."""
        listeners = (self._listeners[gate] for gate in self._for_peers if gate in self._listeners)
        return any(connection in listener.connections for listener in listeners)

    def watch(self) -> None:
        """From now on, open each listener as soon as the server listens behind it."""
        self._open_listeners()
        self.start(self._keep())

    def report(self, snapshot: NodeSnapshot, now_ns: int, **fields: Any) -> NodeSnapshot:
        """Add the NIC, any failure, and `fields` of `ServerSnapshot` to a status."""
        self._open_listeners()  # a server that is reported as ready must be reachable
        server = replace(snapshot.server or ServerSnapshot(), **fields)
        if self.failure is not None:
            server = replace(server, ready=False, problem=str(self.failure))
        return self.cards.report(replace(snapshot, server=server), now_ns)

    def note_arrival(self, at_ns: int) -> None:
        """Record that the server got bytes from a client."""
        self._arrivals[self._node] = max(self._arrivals[self._node], at_ns)

    def is_open(self, connection: Connection) -> bool:
        """Tell whether a connection still exists."""
        return any(connection in listener.connections for listener in self._listeners.values())

    async def _keep(self) -> None:
        began = time.monotonic()
        while True:
            pause_s = min(_LOOK_S_MAX, max(_LOOK_S, (time.monotonic() - began) / 100))
            self._changed.clear()
            self._open_listeners()
            until = time.monotonic() + pause_s
            while can_shut() and self.links.has_cuts and time.monotonic() < until:
                await asyncio.sleep(_LOOK_S_UNDER_CUT)
                self._look([gate for gate in self._listeners if gate.has_news()])
            if not (can_shut() and self.links.has_cuts):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause_s if self._closed else None):
                        await self._changed.wait()

    def read_rules(self) -> None:
        """Apply the hardware and the faults of clients. Shut the SYN filters for a cut, or let in those whose cut has ended."""
        self.cards.follow()
        self.faults.ways = self.cards.way(CLIENT, self._node), self.cards.way(self._node, CLIENT)
        self.faults.replace(read_client_rules(self._run_dir))  # this steers all connections
        if can_shut():
            for gate in (*self._listeners, *self._closed):
                self._adjust(gate)
            self._changed.set()
            self._look([x for x in self._listeners if x.has_news() or x.waiting])

    def _reset(self, rule: ClientRule) -> None:
        for connection in [
            one for listener in self._listeners.values() for one in listener.connections
        ]:
            connection.interrupt([rule])

    def _open_listeners(self) -> None:
        """Open each listener behind which the server listens. The kernel tells that, so the server notices nothing."""
        if not self._closed:
            return
        # First the calls, then the listeners: a call that follows the server's `listen` is never refused.
        called = [gate for gate in self._closed if gate.is_shut and gate.has_news()]
        try:
            listening = listening_ports()
        except OSError:  # out of descriptors; the next look is soon
            return
        for gate, inner in list(self._closed.items()):
            try:
                if inner in listening:
                    self._open_listener(gate)
                elif gate in called and gate.listens:
                    self._refuses_until[gate] = time.monotonic() + _REFUSING_S
                    gate.refuse()
                elif self._awaits_first_call and not gate.listens and not self._refuses(gate):
                    self._adjust(gate)
                    gate.listen()
            except OSError as error:
                self.failure = port_taken(gate.port, error)

    def strangers(self) -> dict[Ports, Waiting]:
        """Return the waiting calls whose callers are not known."""
        return {
            (dialer.port, gate.port): one
            for gate in self._listeners
            for dialer, one in gate.waiting.items()
            if one.caller is None
        }

    def let_in(self) -> None:
        """Complete each waiting call that no cut holds back."""
        for gate in self._listeners:
            for dialer, one in list(gate.waiting.items()):
                if one.caller is None and self.links.has_cuts:
                    self.wants_survey.set()
                elif not (cut := one.caller and self.links.cut_with(one.caller)):
                    del gate.waiting[dialer]
                    self.start(self._join(gate, dialer, one.caller))
                elif cut is not one.counted:
                    one.counted = cut
                    cut.count()

    def _refuses(self, gate: SynFilter) -> bool:
        return time.monotonic() < self._refuses_until.get(gate, 0.0)

    def _adjust(self, gate: SynFilter) -> None:
        if can_shut():
            awaits = self._awaits_first_call and gate in self._closed
            is_cut = self.links.has_cuts and gate in self._for_peers
            gate.set_shut(is_shut=awaits or is_cut)

    def _open_listener(self, gate: SynFilter) -> None:
        port = self._closed[gate]
        relay = partial(Relay, port, host_for(port, has_switch=self._steer is None), hear=self.hear)
        self._listeners[gate] = Listener(self.faults, self._guards[gate], relay, steer=self._steer)
        del self._closed[gate]
        self._adjust(gate)
        gate.listen()
        self.start(self._listeners[gate].serve(gate.socket))
        if self._awaits_first_call:
            self._look([gate])

    def _look(self, gates: list[SynFilter]) -> None:
        """Let in the calls that wait. Those in another namespace get in with their next SYN."""
        for gate in self._for_peers.intersection(gates):
            try:
                gate.look()
            except OSError as error:  # the callers repeat their SYN
                say(f"raftdeck: the proxy cannot list sockets, and will try again: {error}")
        self.let_in()

    async def _join(self, gate: SynFilter, dialer: Dialer, caller: int | None) -> None:
        if (ports := (dialer.port, gate.port)) in self.joining:
            return
        self.joining[ports] = caller
        try:
            if link := await gate.join(dialer):
                try:
                    await self._listeners[gate].adopt(link)
                except OSError:  # the caller has reset it; the listener is sound
                    link.close()
        finally:
            del self.joining[ports]

    def start(self, work: Coroutine[None, None, None]) -> None:
        """Run a task whose crash is a `failure`."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            traceback.print_exception(error)
            self.failure = OSError(f"the proxy has failed, not the server: {error!r}")


async def await_free(ports: Iterable[int]) -> None:
    """Wait for ports of the present namespace: a large server that was killed keeps them longer than its host."""
    deadline = time.monotonic() + PREDECESSOR_S
    for port in ports:
        while error := _why_taken(port):
            if time.monotonic() > deadline:
                raise port_taken(port, error)
            await asyncio.sleep(_LOOK_S)


def _why_taken(port: int) -> OSError | None:
    try:
        check_free(port)
    except OSError as error:
        return error
    return None


def port_taken(port: int, error: OSError) -> OSError:
    """Return the error for a port that cannot be used."""
    return OSError(f"port {port}: {error.strerror}; end the program that uses it")
