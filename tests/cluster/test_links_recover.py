"""Real nodes after a failed handshake, and with a client that reads its replies late."""

import contextlib
import socket as sockets
import threading

import pytest
import zmq

from cluster.client.dlog import coordinators
from cluster.common.files.paths import control_path
from cluster.emulator.supervisor.control import Control
from node.system.channels import channel_path
from node.transport.admin import encode_request
from node.transport.peer_sockets import PEER_CHANNELS
from node.wire.client import encode_read_request
from tests.node.rig import read_of
from tests.support.handshakes import fail_handshake, fail_next_handshake
from tests.support.waiting import until

pytestmark = pytest.mark.process


@pytest.mark.long(3, core=["data"])
@pytest.mark.parametrize("lane", PEER_CHANNELS)
def test_a_node_dials_its_peer_again_after_each_failed_handshake(raftdeck, lane):
    with raftdeck.cluster(2) as cluster:
        cluster.node.kill("n2")
        for _ in range(3):
            fail_next_handshake(channel_path(cluster.run_dir, 2, lane))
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


@contextlib.contextmanager
def deaf_dealer(endpoint):
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger, socket.rcvhwm, socket.sndtimeo = 0, 1, 60_000
        socket.connect(endpoint)
        yield socket


@pytest.mark.long(3)
def test_the_supervisor_drops_and_counts_replies_to_a_client_that_does_not_read(raftdeck):
    with (
        raftdeck.cluster(1) as cluster,
        deaf_dealer(f"ipc://{control_path(cluster.run_dir)}") as deaf,
        Control(cluster.run_dir) as control,
    ):

        def count_unsent():
            for number in range(1, 201):
                deaf.send(encode_request(number, "hello", {}))
            return control.greet().control.unsent

        until(count_unsent)


@pytest.mark.long(3)
def test_a_coordinator_serves_others_after_a_failed_handshake_and_a_full_queue(raftdeck):
    stop, leased = threading.Event(), []
    with raftdeck.cluster(1) as cluster, cluster.client() as user:
        client = user.allowing_reserved()
        thread = threading.Thread(target=coordinators.serve, args=(client, stop, leased.append))
        thread.start()
        try:
            until(lambda: leased)
            endpoint = client.get(b"%s0" % coordinators._LEASED).item.value.decode()
            with sockets.socket(sockets.AF_UNIX) as link:
                link.connect(endpoint.replace("ipc://@", "\0").removeprefix("ipc://"))
                fail_handshake(link)
            with deaf_dealer(endpoint) as deaf, deaf_dealer(endpoint) as other:
                for _ in range(5_000):  # more than all queues hold; a reply repeats the first part
                    deaf.send_multipart([bytes(1_000), b"1"])
                other.send(b"1")
                assert other.poll(60_000)
        finally:
            stop.set()
            thread.join()
