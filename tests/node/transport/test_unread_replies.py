"""A node ends while its client has many unread replies. In a child, because libzmq would abort the process."""

import subprocess
import sys

import pytest

from cluster.emulator.supervisor.children.environment import module_environment

PROGRAM = """
import sys, time, zmq
from cluster.client.connections import Connections, Endpoints
from node.transport.replies import ReplyQueues
from node.transport.sockets import bind_router, receive_parts
from node.wire.client import split_reply

context = zmq.Context()
router = bind_router(context, sys.argv[1], 1 << 20, 1_000)
client = Connections(Endpoints(bytes(16), {1: sys.argv[1]}), 1_000)
socket = client.sockets[1]
socket.send(b"hello")
name = router.recv_multipart()[0]
replies = ReplyQueues(router)
replies.send([(name, [b"head", b"body"])] * 200)
socket.poll()
parts = receive_parts(socket)
monitor = client._dialers[1].monitor
while receive_parts(monitor):
    pass
router.close(10_000)
context.term()
monitor.poll()
time.sleep(0.1)  # libzmq reports the end just before it tells the socket
while parts:
    assert [*map(bytes, split_reply(*parts))] == [b"head", b"body"]
    parts = receive_parts(socket)
client.close()
"""


@pytest.mark.process
def test_the_client_survives(tmp_path):
    command = [sys.executable, "-c", PROGRAM, "ipc://s"]
    done = subprocess.run(
        command,
        cwd=tmp_path,
        env=module_environment(),
        capture_output=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, b"")
