"""What the client of an etcd port adds: writes for one leader, and gathered calls."""

import asyncio

import pytest

from cluster.client import in_loop
from cluster.client.connections import Endpoints
from cluster.client.request import Call
from cluster.client.types import DefiniteError, IndefiniteError
from node.kv import commands
from node.wire.client import Status
from tests.cluster.client_script import CLUSTER, SECOND, script


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (Status.NOT_LEADER, DefiniteError),
        (Status.UNREACHABLE, DefiniteError),
        (Status.LEAD_LOST, IndefiniteError),
    ],
)
def test_a_write_for_one_leader_is_not_sent_to_the_next(status, kind):
    s = script()
    s.core.submit_writes([Call(commands.put(b"k", b""), s.now + 9 * SECOND, 2)], s.now)
    s.ok(s.poll_one())
    (done,) = s.refuse(sent := s.poll_one(), status, leader=3, term=2)
    assert (sent.node, type(done.error), done.error.status) == (2, kind, status)
    assert (s.poll(SECOND), s.core.origins[2].leader) == ([], 3)


def test_only_a_crowd_of_calls_is_gathered(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    async def story():
        now = 0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        async with in_loop.InLoopClient(Endpoints(CLUSTER, {1: "ipc://nobody"}, 1), 600) as client:
            admitted = []
            for is_call in [True] * 7 + [False] * 2:
                if is_call:
                    client.put_nowait(b"k", b"").cancel()
                now += in_loop.PAUSE_S / 2 if is_call else in_loop.PAUSE_S
                for _ in range(3):
                    await asyncio.sleep(0)
                admitted.append(client._engine._core.pending)
        return admitted

    assert asyncio.run(story()) == [1, 2, 3, 4, 4, 4, 4, 4, 7]
