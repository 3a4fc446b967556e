"""The process of the switch: one thread waits for packets, for the supervisor's orders, and for those who enter.

    python -P -m cluster.external.switch RUN_DIR PARENT_PID ORDERS_FD LISTENER_FD API NODE...

An order is `rules`, or `power NODE on|failing|off`. Each is answered with one byte when it holds.
"""

import contextlib
import gc
import select  # noqa: TID251 - `selectors` would cost more than passing a packet does
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from cluster.external.switch.entry import BOOT, CLIENTS, ORDER_BYTES
from cluster.external.switch.switch import Power, Switch
from node.raft.types import FOREVER
from node.system.namespaces import leave_the_machine, open_namespace
from node.system.orphans import die_with_parent

_REQUEST_BYTES_MAX: Final = 64
_WAIT_S_MAX: Final = 3_600


def _new_epoll() -> Any:
    if sys.platform == "linux":
        return select.epoll()
    raise OSError("it needs Linux")


class _Loop:
    def __init__(self, switch: Switch, orders: socket.socket, listener: socket.socket) -> None:
        self._switch, self._orders, self._listener = switch, orders, listener
        self._poller = _new_epoll()
        self._readers: dict[int, Callable[[], None]] = {}
        self._user_namespace = open_namespace("user")
        orders.setblocking(False)
        listener.setblocking(False)
        self._watch(orders.fileno(), self._obey)
        self._watch(listener.fileno(), self._accept)
        for node, wire in switch.wires.items():
            self._watch(wire.tun, switch.reader(node))

    def run(self) -> None:
        poll, readers, links = self._poller.poll, self._readers, self._switch.links
        metered = self._switch.metered
        while True:
            timeout_s = -1.0
            if metered.bytes or links.next_ns != FOREVER:
                self._switch.deliver_due()
                due_ns = min(links.next_ns, metered.next_ns)
                timeout_s = min(_WAIT_S_MAX, max(0, due_ns - time.monotonic_ns()) / 1e9)
            for descriptor, _ in poll(timeout_s, 64):
                if reader := readers.get(descriptor):  # an order may have replaced a wire
                    reader()

    def _watch(self, descriptor: int, reader: Callable[[], None]) -> None:
        self._poller.register(descriptor, select.POLLIN)
        self._readers[descriptor] = reader

    def _forget(self, descriptor: int) -> None:
        self._poller.unregister(descriptor)
        del self._readers[descriptor]

    def _obey(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                match self._orders.recv(ORDER_BYTES).decode().split():
                    case ["rules"]:
                        self._switch.read_rules()
                    case ["power", node, power]:
                        self._set_power(int(node), cast("Power", power))
                    case _:  # the supervisor has ended
                        sys.exit(0)
                self._orders.send(b".")

    def _set_power(self, node: int, power: Power) -> None:
        self._forget(self._switch.wires[node].tun)
        self._switch.set_power(node, power)
        self._watch(self._switch.wires[node].tun, self._switch.reader(node))

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            caller = self._listener.accept()[0]
            caller.setblocking(False)
            self._watch(caller.fileno(), partial(self._admit, caller))

    def _admit(self, caller: socket.socket) -> None:
        """Hand out the namespaces of `cluster.external.switch.entry.Ticket`. The caller closes the connection."""
        self._obey()  # a power cut may have come first
        with contextlib.suppress(ConnectionError):  # the caller was killed
            try:
                words = caller.recv(_REQUEST_BYTES_MAX).decode(errors="replace").split()
            except BlockingIOError:
                return
            if words:
                self._answer(caller, words[0], words[-1])
                return
        self._forget(caller.fileno())
        caller.close()

    def _answer(self, caller: socket.socket, request: str, number: str) -> None:
        wires = self._switch.wires
        if (node := {str(node): node for node in wires}.get(number)) is None:
            caller.send(f"there is no node {number}".encode())
            return
        if request == BOOT:
            self._set_power(node, "on")
        own, clients = wires[node].namespace, wires[CLIENTS].namespace
        socket.send_fds(caller, [b"."], [self._user_namespace, own, clients])


def main() -> int:
    """Run the switch until the supervisor ends."""
    run_dir, parent, orders, listener, api, *nodes = sys.argv[1:]
    try:
        leave_the_machine()
        if die_with_parent(int(parent)):
            switch = Switch(Path(run_dir), [*map(int, nodes)], api)
            gc.freeze()
            ends = (socket.socket(fileno=int(number)) for number in (orders, listener))
            _Loop(switch, *ends).run()
    except OSError as error:
        sys.stderr.write(f"the packet switch: {error}\n")
        return 1
    return 0
