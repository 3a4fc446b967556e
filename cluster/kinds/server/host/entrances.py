"""Decides what a `connect` to the proxy meets: a refusal, silence, or the door.

Until the server listens behind a door, the door must refuse. But a server may open a port and ask a peer to call
there at once, sooner than the proxy can notice. So the gate lets the first call hang, and looks. If the server
listens by then, the call gets through. Otherwise the gate refuses for a while, and the caller learns it from its
next SYN, a second later. etcd and Kafka retry by themselves, so their doors always refuse at once.

While a link of the node is cut, all its gates are shut, and let in only those whom the cut spares.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import traceback
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Final

from cluster.kinds.server.host.gate import Gate, Waiting, can_shut
from cluster.kinds.server.host.links import Links
from cluster.kinds.server.layout import PortPair
from cluster.proxy.door import Door
from node.console import say
from node.system.connections import Dialer, listening_ports

_LOOK_S_UNDER_CUT: Final = 0.005
"""A dropped SYN wakes nobody. So during a cut, a spared `connect` takes up to this much longer."""
_LOOK_S: Final = 0.02
_LOOK_S_MAX: Final = 0.25
"""While the server does not listen, the pauses grow to this: a node need not use all of its ports."""
_REFUSING_S: Final = 1.5
"""Linux repeats a SYN after 1 s."""

Ports = tuple[int, int]
"""Of a connection: the caller's and the door's."""


class Entrances:
    """The gates of one node. For the event loop of the main thread."""

    def __init__(
        self, links: Links, want_survey: Callable[[], None], *, awaits_first_call: bool
    ) -> None:
        """After `want_survey`, the proxy finds the callers of `strangers`, and calls `let_in`."""
        self.failure: OSError | None = None
        """Another program has taken a port before its door opened, or a door has crashed. The node must end."""
        self.joining: dict[Ports, int | None] = {}
        """The connections that are being let in, with their callers as far as they are known."""
        self._links, self._want_survey = links, want_survey
        self._awaits_first_call = awaits_first_call and can_shut()
        self._doors: dict[Gate, Door] = {}
        self._closed: dict[Gate, int] = {}
        """The gates without a server behind them, with the port on which it will listen."""
        self._refuses_until: dict[Gate, float] = {}
        self._changed = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()

    def open(self, ports: Iterable[PortPair], doors: Mapping[int, Door]) -> None:
        """Take the ports. `doors` are by inner port. Raises OSError."""
        for pair in ports:
            gate = Gate(pair.outer)
            self._doors[gate], self._closed[gate] = doors[pair.inner], pair.inner

    async def keep(self) -> None:
        """Watch the gates for ever."""
        began = time.monotonic()
        while True:
            pause_s = min(_LOOK_S_MAX, max(_LOOK_S, (time.monotonic() - began) / 100))
            self._changed.clear()
            self.open_doors()
            until = time.monotonic() + pause_s
            while can_shut() and self._links.has_cuts and time.monotonic() < until:
                await asyncio.sleep(_LOOK_S_UNDER_CUT)
                self._look([gate for gate in self._open_gates() if gate.has_news()])
            if not (can_shut() and self._links.has_cuts):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause_s if self._closed else None):
                        await self._changed.wait()

    def follow_links(self) -> None:
        """Shut the gates for a cut, or let in those whose cut has ended."""
        if can_shut():
            for gate in self._doors:
                self._adjust(gate)
            self._changed.set()
            self._look([x for x in self._open_gates() if x.has_news() or x.waiting])

    def open_doors(self) -> None:
        """Open each door behind which the server listens. The kernel tells that, so the server notices nothing."""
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
                    self._open_door(gate)
                elif gate in called and gate.listens:
                    self._refuses_until[gate] = time.monotonic() + _REFUSING_S
                    gate.refuse()
                elif self._awaits_first_call and not gate.listens and not self._refuses(gate):
                    self._adjust(gate)
                    gate.listen()
            except OSError as error:
                problem = f"port {gate.port}: {error.strerror}"
                self.failure = OSError(f"{problem}; end the program that uses it")

    def strangers(self) -> dict[Ports, Waiting]:
        """Return the waiting calls whose callers are not known."""
        return {
            (dialer.port, gate.port): one
            for gate in self._doors
            for dialer, one in gate.waiting.items()
            if one.caller is None
        }

    def let_in(self) -> None:
        """Complete each waiting call that no cut holds back."""
        for gate in self._doors:
            for dialer, one in list(gate.waiting.items()):
                if one.caller is None and self._links.has_cuts:
                    self._want_survey()
                elif not (cut := one.caller and self._links.cut_with(one.caller)):
                    del gate.waiting[dialer]
                    self._start(self._join(gate, dialer, one.caller))
                elif cut is not one.counted:
                    one.counted = cut
                    cut.count()

    def _refuses(self, gate: Gate) -> bool:
        return time.monotonic() < self._refuses_until.get(gate, 0.0)

    def _adjust(self, gate: Gate) -> None:
        if can_shut():
            awaits = self._awaits_first_call and gate in self._closed
            gate.set_shut(is_shut=awaits or self._links.has_cuts)

    def _open_door(self, gate: Gate) -> None:
        del self._closed[gate]
        self._adjust(gate)
        gate.listen()
        self._start(self._doors[gate].serve(gate.socket))
        if self._awaits_first_call:
            self._look([gate])

    def _open_gates(self) -> list[Gate]:
        return [gate for gate in self._doors if gate not in self._closed]

    def _look(self, gates: list[Gate]) -> None:
        for gate in gates:
            try:
                gate.look()
            except OSError as error:  # the callers repeat their SYN
                say(f"raftdeck: the proxy cannot list sockets, and will try again: {error}")
        self.let_in()

    async def _join(self, gate: Gate, dialer: Dialer, caller: int | None) -> None:
        if (ports := (dialer.port, gate.port)) in self.joining:
            return
        self.joining[ports] = caller
        try:
            if link := await gate.join(dialer):
                try:
                    await self._doors[gate].adopt(link)
                except OSError:  # the caller has reset it; the door is sound
                    link.close()
        finally:
            del self.joining[ports]

    def _start(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            traceback.print_exception(error)
            self.failure = OSError(f"the proxy has failed, not the server: {error!r}")
