"""Sends single Kafka requests to one broker."""

from __future__ import annotations

import socket

from kafka.protocol.admin import DescribeClusterRequest
from kafka.protocol.metadata import FindCoordinatorRequest

from cluster.gateways.kafka.wire import built
from tests.support.dlog import WAIT_S


def connect(cluster, api, node):
    return socket.create_connection(cluster.api_endpoints(api)[node].split(":"), WAIT_S)


def ask(cluster, node, kind, version, **fields):
    return ask_at(cluster.api_endpoints("kafka")[node], kind, version, **fields)


def ask_at(address, kind, version, **fields):
    """Any thread may call it."""
    request = built(kind, fields)
    request.API_VERSION = version
    request.with_header()
    connection = socket.create_connection(address.split(":"), WAIT_S)
    with connection, connection.makefile("rb") as file:
        connection.sendall(request.encode(header=True, framed=True))
        frame = file.read(int.from_bytes(file.read(4)))
    return request.header.get_response_class().decode(frame, header=True)


def coordinator_of(cluster, group, asked):
    """`asked` are the nodes that work. Their ports may learn that later than a frame shows it."""

    def listed_by(node):
        return {x.broker_id for x in ask(cluster, node, DescribeClusterRequest, 0).brokers}

    cluster.wait_for(lambda _: all(listed_by(n) == set(asked) for n in asked), WAIT_S)
    (found,) = {ask(cluster, n, FindCoordinatorRequest, 0, key=group).node_id for n in asked}
    assert found in asked
    return found
