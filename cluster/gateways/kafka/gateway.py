"""The gateway: one process that serves Kafka's API, on one port for each node that is alive.

    python -P -m cluster.gateways.kafka.gateway RUN_DIR SUPERVISOR_PID

As in Kafka, a connection has one request in work at a time. A thread does that work, so it may wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from kafka import errors
from kafka.protocol import admin as a
from kafka.protocol import consumer as c
from kafka.protocol import metadata as m
from kafka.protocol import producer as p

from cluster.dlog.admin import Admin
from cluster.gateways.kafka.groups import LOOK_S, Groups
from cluster.gateways.kafka.records import Records
from cluster.gateways.kafka.topics import Topics
from cluster.gateways.kafka.transactions import Transactions
from cluster.gateways.kafka.wire import Fields, built
from cluster.gateways.ports import serve
from cluster.local import LocalCluster
from cluster.system.endpoints import HOST
from cluster.view.frames import ClusterFrame
from node.console import say
from node.lanes.admission import raised_limit
from node.lifeline import die_with_parent
from node.limits import MIB

REQUEST_BYTES_MAX: Final = 16 * MIB
CONNECTIONS_MAX: Final = 1_024
"""On all ports together. Each may have a thread."""
TIMEOUT_S: Final = 3.0
"""For a request to the cluster. After that, the client gets an error, and tries again."""

_PRODUCE: Final = struct.pack(">h", p.ProduceRequest.API_KEY)
_ESTABLISHED: Final = b"\x01"
_say_once: Final = lru_cache(64)(say)
"""A client may repeat its mistake twenty times a second."""


class _Api(NamedTuple):
    request: Any
    oldest: int
    newest: int
    answer: Callable[[Any], Fields]


class Broker:
    """What all connections share."""

    def __init__(self, admin: Admin) -> None:
        self.admin, self.topics = admin, Topics(admin)
        self.groups = Groups(admin, self.topics)
        self.transactions = Transactions(admin, self.topics, self.groups)
        self.threads = ThreadPoolExecutor(CONNECTIONS_MAX, "kafka")
        self.connections = 0


class Connection:
    """Answers the requests of one client. The versions are about those of Kafka 2.5, without topic ids."""

    def __init__(self, broker: Broker, node: int, port: int) -> None:
        topics, groups, transactions = broker.topics, broker.groups, broker.transactions
        records, here = Records(broker.admin, topics), {"node_id": node, "host": HOST, "port": port}
        apis = (
            _Api(m.ApiVersionsRequest, 0, 3, lambda _: self._versions()),
            _Api(m.MetadataRequest, 0, 8, lambda x: topics.metadata(x, node)),
            _Api(m.FindCoordinatorRequest, 0, 2, lambda _: here),
            # librdkafka compresses only if Produce 0 is on the list. Old batches are refused.
            _Api(p.ProduceRequest, 0, 8, records.produce),
            _Api(c.FetchRequest, 4, 11, records.fetch),
            _Api(c.ListOffsetsRequest, 1, 5, records.list_offsets),
            _Api(a.CreateTopicsRequest, 0, 4, topics.create),
            _Api(a.DeleteTopicsRequest, 0, 3, topics.delete),
            _Api(a.DeleteRecordsRequest, 0, 1, topics.trim),
            _Api(c.JoinGroupRequest, 0, 4, groups.join),
            _Api(c.SyncGroupRequest, 0, 2, groups.sync),
            _Api(c.HeartbeatRequest, 0, 2, groups.heartbeat),
            _Api(c.LeaveGroupRequest, 0, 2, groups.leave),
            _Api(c.OffsetCommitRequest, 1, 6, groups.commit),
            _Api(c.OffsetFetchRequest, 1, 7, groups.offsets),
            _Api(a.ListGroupsRequest, 0, 2, lambda _: groups.listing(node)),
            _Api(a.DescribeGroupsRequest, 0, 3, groups.describe),
            _Api(a.DeleteGroupsRequest, 0, 1, groups.delete),
            _Api(p.InitProducerIdRequest, 0, 4, transactions.start),
            _Api(p.AddPartitionsToTxnRequest, 0, 3, transactions.add_partitions),
            _Api(p.AddOffsetsToTxnRequest, 0, 3, transactions.add_offsets),
            _Api(p.TxnOffsetCommitRequest, 0, 3, transactions.commit_offsets),
            _Api(p.EndTxnRequest, 0, 3, transactions.end),
        )
        self._apis = {api.request.API_KEY: api for api in apis}

    def _versions(self) -> Fields:
        listed = (
            {"api_key": key, "min_version": x.oldest, "max_version": x.newest}
            for key, x in self._apis.items()
        )
        return {"api_keys": list(listed)}

    def answer(self, frame: bytes) -> bytes:
        """Return the framed response; empty if the client wants none. Raises for a malformed request."""
        key, version, correlation_id = struct.unpack_from(">hhi", frame)
        api = self._apis.get(key)
        if api is not None and api.oldest <= version <= api.newest:
            request = api.request.decode(frame, version=version, header=True)
            fields, kind = api.answer(request), request.header.get_response_class()[None]
            if not request.expect_response():
                return b""
        elif key == m.ApiVersionsRequest.API_KEY:
            fields = self._versions() | {"error_code": errors.UnsupportedVersionError.errno}
            kind, version = m.ApiVersionsResponse, 0
        else:
            raise ValueError(f"version {version} of request {key} is not supported")
        response = built(kind, fields)
        response.API_VERSION = version
        response.with_header(correlation_id)
        return bytes(response.encode(header=True, framed=True))


def _has_hung_up(writer: asyncio.StreamWriter) -> bool:
    """A client that has hung up repeats its requests elsewhere. Only with acks=0 does it rely on old ones."""
    state = writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
    return bool(state != _ESTABLISHED)


class _Server:
    """See `cluster.gateways.ports.Server`."""

    def __init__(self, broker: Broker, node: int) -> None:
        self._broker, self._node, self._port = broker, node, 0
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    def see(self, frame: ClusterFrame) -> None:
        """It asks the nodes themselves."""

    async def start(self, port: int) -> None:
        self._server = await asyncio.start_server(self._serve, HOST, port, limit=MIB)
        self._port = self._broker.topics.brokers[self._node] = port

    async def stop(self) -> None:
        self._broker.topics.brokers.pop(self._node, None)
        if self._server is not None:
            self._server.close()
        for writer in self._writers:
            writer.transport.abort()

    def close(self) -> None:
        """Nothing is left after `stop`."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        broker, loop = self._broker, asyncio.get_running_loop()
        connection = Connection(broker, self._node, self._port)
        self._writers.add(writer)
        broker.connections += 1
        try:
            if broker.connections > CONNECTIONS_MAX:
                raise ValueError(f"there are {CONNECTIONS_MAX} connections already")
            with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    size = int.from_bytes(await reader.readexactly(4))
                    if size > REQUEST_BYTES_MAX:
                        raise ValueError(
                            f"a request of {size:,} bytes; at most {REQUEST_BYTES_MAX:,}"
                        )
                    frame = await reader.readexactly(size)
                    if writer.is_closing() or (
                        _has_hung_up(writer) and not frame.startswith(_PRODUCE)
                    ):
                        break
                    writer.write(
                        await loop.run_in_executor(broker.threads, connection.answer, frame)
                    )
                    await writer.drain()
        except (
            Exception
        ) as error:  # the decoder raises errors of many kinds; one client must not end all
            place = traceback.extract_tb(error.__traceback__)[-1]
            _say_once(f"kafka gateway: a connection is closed: {error!r} in {place.name}")
        finally:
            broker.connections -= 1
            self._writers.discard(writer)
            writer.close()


async def _main(cluster: LocalCluster) -> None:
    broker = Broker(Admin(cluster.endpoints(), TIMEOUT_S))

    async def look_at_groups() -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            await asyncio.to_thread(broker.groups.look)

    await asyncio.gather(
        serve(cluster, "kafka", lambda node, _: _Server(broker, node)), look_at_groups()
    )


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    raised_limit()
    asyncio.run(_main(LocalCluster(Path(sys.argv[1]))))
