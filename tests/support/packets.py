"""For tests of the packet switch, which many containers forbid."""

import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from cluster.external.switch.entry import address_of, command_inside
from cluster.external.switch.support import refusal

needs_packets = pytest.mark.skipif(bool(refusal()), reason=f"no namespaces: {refusal()}")
TIMEOUT_S = 60
_MAKER = """
import socket
with socket.socket(fileno=0) as line:
    while kind := line.recv(1):
        with socket.socket(type=kind[0]) as new:
            socket.send_fds(line, [b"."], [new.fileno()])
"""


class Inside:
    """Makes sockets in the namespaces of a cluster, so that the test itself can play nodes and clients."""

    def __init__(self, run_dir, stack):
        self._run_dir, self._stack, self._lines = run_dir, stack, {}

    def socket(self, node, kind=socket.SOCK_STREAM):
        if node not in self._lines:
            ours, theirs = socket.socketpair()
            command = command_inside(self._run_dir, node, [sys.executable, "-ISc", _MAKER])
            with theirs:
                self._stack.enter_context(subprocess.Popen(command, stdin=theirs))
            self._lines[node] = self._stack.enter_context(ours)
        self._lines[node].send(bytes([kind]))
        (descriptor,) = socket.recv_fds(self._lines[node], 1, 1)[1]
        made = self._stack.enter_context(socket.socket(fileno=descriptor))
        made.settimeout(TIMEOUT_S)
        return made

    def udp(self, node, port=0):
        """Return a bound socket, and its address for others."""
        made = self.socket(node, socket.SOCK_DGRAM)
        made.bind(("", port))
        return made, (address_of(node), made.getsockname()[1])

    def listener(self, node):
        made = self.socket(node)
        made.bind((address_of(node), 0))
        made.listen()
        return made

    def pair(self, caller, node):
        """Return both ends of a new connection."""
        listener, link = self.listener(node), self.socket(caller)
        link.connect(listener.getsockname())
        accepted = self._stack.enter_context(listener.accept()[0])
        accepted.settimeout(TIMEOUT_S)
        return link, accepted


@contextmanager
def inside(cluster):
    with ExitStack() as stack:
        yield Inside(cluster.run_dir, stack)
