"""Nobody but the owner of a cluster can talk to it, and its key is in no output."""

import os
import subprocess
import sys

import psutil
import pytest
import zmq
from zmq.utils import z85
from zmq.utils.monitor import recv_monitor_message

pytestmark = pytest.mark.process

AS_NOBODY = """
import os, socket, sys
os.setgid(65534); os.setuid(65534)
print({os.strerror(socket.socket(socket.AF_UNIX).connect_ex(path)) for path in sys.argv[1:]})
"""


def is_let_in(port: int, server: bytes | None, secret: bytes) -> bool:
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        if server is not None:
            socket.curve_serverkey = server
            socket.curve_publickey, socket.curve_secretkey = zmq.curve_public(secret), secret
        with socket.get_monitor_socket(
            zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
        ) as monitor:
            socket.connect(f"tcp://127.0.0.1:{port}")
            event = recv_monitor_message(monitor)["event"]
            socket.disable_monitor()
    return event == zmq.EVENT_HANDSHAKE_SUCCEEDED


@pytest.mark.long(3)
def test_another_user_cannot_connect_and_no_port_is_open(raftdeck, home):
    home.chmod(0o755)
    with raftdeck.cluster(1) as cluster:
        for pid in (cluster.supervisor_pid, cluster.frame().node(1).process.pid):
            assert psutil.Process(pid).net_connections("inet") == []
        assert cluster.run_dir.stat().st_mode & 0o777 == 0o700
        if os.geteuid() == 0:  # only root can become another user
            sockets = [path for path in cluster.run_dir.iterdir() if path.is_socket()]
            said = subprocess.check_output([sys.executable, "-c", AS_NOBODY, *sockets], text=True)
            assert said == "{'Permission denied'}\n"


@pytest.mark.long(10)
def test_tcp_needs_the_secret_key_and_no_output_has_it(raftdeck):
    port = 20_000 + 3 * (os.getpid() % 4_000)  # below the ports that the kernel hands out
    with raftdeck.cluster(3, workload="register", tcp_port=port) as cluster:
        key = cluster.spec.data_dir / "cluster.key"
        secret, stranger = key.read_bytes(), zmq.curve_keypair()[1]
        public = zmq.curve_public(secret)
        assert key.stat().st_mode & 0o777 == 0o600
        for lane in range(port, port + 3):
            assert is_let_in(lane, public, secret)
            assert not is_let_in(lane, None, stranger)
            assert not is_let_in(lane, public, stranger)
        cluster.node.restart("leader")
        frame = cluster.wait_for("healthy=all", 60)
        first = psutil.Process(frame.node(1).process.pid)

        def reaches_both(_):  # two followers are healthy before they have connected to each other
            hosts = {host for link in first.net_connections("tcp") for host in link.raddr[:1]}
            return hosts >= {"127.0.0.2", "127.0.0.3"}

        cluster.wait_for(reaches_both, 60)
        files = [*cluster.run_dir.iterdir(), *key.parent.rglob("*")]
        seen = [repr(frame).encode(), *(p.read_bytes() for p in files if p.is_file() and p != key)]
    seen += [
        path.read_bytes() for path in raftdeck.results[0].directory.rglob("*") if path.is_file()
    ]
    assert not [one for one in (secret, public, z85.decode(secret)) if one in b"".join(seen)]
