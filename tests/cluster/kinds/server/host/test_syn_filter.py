"""A gate, against the kernel's TCP."""

import asyncio
import select
import socket

import pytest

from cluster.kinds.server.host.syn_filter import SynFilter, can_shut
from tests.support.waiting import until

pytestmark = pytest.mark.linux


@pytest.mark.parametrize(
    ("family", "host"),
    [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::ffff:127.0.0.1")],
    ids=["IPv4", "as Java does"],
)
def test_a_shut_gate_lets_in_one_caller_and_keeps_the_other_waiting(family, host):
    assert can_shut()
    gate = SynFilter(0)
    with gate.socket, socket.socket(family) as chosen, socket.socket(family) as other:
        gate.set_shut(is_shut=True)
        gate.listen()
        for caller in (chosen, other):
            caller.setblocking(False)
            caller.connect_ex((host, gate.port))
        until(gate.has_news)
        gate.look()
        by_port = {dialer.port: dialer for dialer in gate.waiting}
        assert set(by_port) == {caller.getsockname()[1] for caller in (chosen, other)}
        with asyncio.run(gate.join(by_port[chosen.getsockname()[1]])) as ours:
            ours.sendall(b"!")
            chosen.settimeout(60)
            assert chosen.recv(1) == b"!"
        assert select.select([], [other], [], 0)[1] == []
