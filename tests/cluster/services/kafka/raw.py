"""Sends single Kafka requests to one broker."""

import socket
from contextlib import closing

from kafka.protocol.admin import DescribeClusterRequest
from kafka.protocol.metadata import FindCoordinatorRequest
from kafka.protocol.producer import ProduceRequest

from cluster.services.kafka.wire import built
from tests.support.dlog import WAIT_S


class Line:
    """A connection to one broker, which answers the requests in their order."""

    def __init__(self, address, timeout_s=WAIT_S):
        self.socket = socket.create_connection(address.split(":"), timeout_s)
        self._answers, self._sent = self.socket.makefile("rb"), []

    def close(self):
        self._answers.close()
        self.socket.close()

    def send(self, kind, version, **fields):
        request = built(kind, fields)
        request.API_VERSION = version
        request.with_header()
        self.socket.sendall(request.encode(header=True, framed=True))
        self._sent.append(request)

    def receive(self):
        if not (size := self._answers.read(4)):
            raise EOFError("the broker has hung up")
        kind = self._sent.pop(0).header.get_response_class()
        return kind.decode(self._answers.read(int.from_bytes(size)), header=True)

    def ask(self, kind, version, **fields):
        self.send(kind, version, **fields)
        return self.receive()


def connect(cluster, api, node):
    return socket.create_connection(cluster.api_endpoints(api)[node].split(":"), WAIT_S)


def ask(cluster, node, kind, version, **fields):
    return ask_at(cluster.api_endpoints("kafka")[node], kind, version, **fields)


def ask_at(address, kind, version, **fields):
    """Any thread may call it."""
    with closing(Line(address)) as line:
        return line.ask(kind, version, **fields)


def coordinator_of(cluster, group, asked):
    """`asked` are the nodes that work. Their ports may learn that later than a frame shows it."""

    def listed_by(node):
        return {x.broker_id for x in ask(cluster, node, DescribeClusterRequest, 0).brokers}

    cluster.wait_for(lambda _: all(listed_by(n) == set(asked) for n in asked), WAIT_S)
    (found,) = {ask(cluster, n, FindCoordinatorRequest, 0, key=group).node_id for n in asked}
    assert found in asked
    return found


def produced(cluster, node, version, topic, batch, **fields):
    """Send a batch to partition 0, and return the answer for it."""
    topics = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    answer = ask(cluster, node, ProduceRequest, version, topic_data=topics, **fields)
    return answer.responses[0].partition_responses[0]
