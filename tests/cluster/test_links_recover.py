"""Real nodes after a failed handshake, and with a client that reads its replies late."""

import pytest
import zmq

from node.lanes.client_wire import encode_read_request
from node.lanes.peers import PEER_LANES
from node.system.lane_paths import lane_path
from tests.node.rig import read_of
from tests.support.handshakes import fail_next_handshake

pytestmark = pytest.mark.process


@pytest.mark.long(3, core=["data"])
@pytest.mark.parametrize("lane", PEER_LANES)
def test_a_node_dials_its_peer_again_after_each_failed_handshake(raftdeck, lane):
    with raftdeck.cluster(2) as cluster:
        cluster.node.kill("n2")
        for _ in range(3):
            fail_next_handshake(lane_path(cluster.run_dir, 2, lane))
        cluster.node.start("n2")
        with cluster.client() as client:
            client.put(b"key", b"value")


@pytest.mark.long(3, core=True)
def test_a_node_answers_all_requests_of_a_client_that_sends_thousands_before_it_reads(raftdeck):
    count = 20_000
    request = [*map(bytes, encode_read_request(read_of([1, b"k"], local=True)))]
    with (
        raftdeck.cluster(1) as cluster,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as socket,
    ):
        socket.linger, socket.rcvhwm, socket.rcvtimeo = 0, 1, 60_000
        socket.connect(cluster.endpoints().nodes[1])
        for _ in range(count):
            socket.send_multipart(request)
        for _ in range(count):
            socket.recv_multipart()
