"""Reads the status of a real Kafka: its controller's place in KRaft, and the partitions as its broker knows them.

Only the active controller answers `DescribeQuorum`. The others tell their term and leader in the file `quorum-state`.
"""

import contextlib
import json
import socket
import time
from collections import deque
from dataclasses import replace
from typing import Any, Final

from kafka.protocol import admin, metadata

from cluster.emulator.kind.names import kind_of
from cluster.kinds.server.host.probes import TIMEOUT_S
from cluster.kinds.server.layout import Layout, host_of
from cluster.kinds.server.placeholders import FILES
from node.config import NodeConfig
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.status.server import GROUPS_TOPIC, KafkaPartition, KafkaSnapshot, ServerSnapshot

INTERVAL_S: Final = 0.25
ROWS_MAX: Final = 500
"""Of partitions, and of transactional ids. At 100 bytes each, a node adds at most 0.1 MB to a frame."""
ANSWER_BYTES_MAX: Final = 64 << 20
_PLAINTEXT: Final = "raftdeck needs a listener without a login or TLS"
_LOG: Final = "__cluster_metadata"


class _Listener:
    """A connection that is made again after an error.

    A port that wants a login or TLS closes the connection. Then the next of the ports takes its place.
    """

    def __init__(self, name: str, host: str, *ports: int) -> None:
        self._name, self._host, self._ports = name, host, deque(ports)
        self._socket: socket.socket | None = None

    def ask(self, request: Any, response: Any) -> Any:
        """Return the answer, which has the class `response`. Raises OSError or ValueError."""
        request.with_header(client_id="raftdeck-status")
        try:
            address = self._host, self._ports[0]
            self._socket = self._socket or socket.create_connection(address, TIMEOUT_S)
            self._socket.sendall(request.encode(header=True, framed=True))
            with self._socket.makefile("rb") as stream:
                size = int.from_bytes(stream.read(4))
                if not 0 < size <= ANSWER_BYTES_MAX or len(body := stream.read(size)) < size:
                    raise ConnectionResetError(f"it gave no complete answer; {_PLAINTEXT}")
        except OSError as error:
            if self._socket is not None:
                self._socket.close()
            self._socket = None
            if isinstance(error, ConnectionResetError):
                self._ports.rotate(-1)
            raise OSError(f"its {self._name} does not answer: {error}") from None
        return response.decode(body, version=request.API_VERSION, header=True)


class Reader:
    """See `host.Reader`."""

    interval_s = INTERVAL_S

    def __init__(self, config: NodeConfig, layout: Layout) -> None:
        own, host = layout[config.node], host_of(config.node, has_switch=kind_of(config).has_switch)
        ports = (pair.inner for name, pair in own.items() if name in (next(iter(own)), "broker"))
        self._broker = _Listener("broker", host, *ports)
        self._controller = _Listener("controller", host, own["controller"].inner)
        self._node, self._nodes, self._files = config.node, len(layout), config.data_dir / FILES
        self._version = json.loads(str(config.entry_options["server"]))["values"].get("version", "")
        self._has_asked_for_groups = False

    def read(self, base: NodeSnapshot) -> NodeSnapshot:
        """Return the status. The node is ready when the controller has admitted its broker."""
        began = time.thread_time()
        group, known = self._quorum()
        try:
            kafka = self._broker_view()
            problem = "" if self._node in kafka.brokers else "the controller has fenced its broker"
        except OSError as error:
            kafka, problem = None, str(error)
        # With thousands of partitions, decoding must leave most of the host's time to the proxy.
        self.interval_s = min(1.0, max(INTERVAL_S, 10 * (time.thread_time() - began)))
        server = ServerSnapshot(
            ready=not problem, version=self._version, known=known, problem=problem, kafka=kafka
        )
        return replace(base, groups=(group,), server=server)

    def _quorum(self) -> tuple[GroupSnapshot, tuple[str, ...]]:
        kind = admin.DescribeQuorumRequest
        first = kind.TopicData.PartitionData(partition_index=0)
        request = kind[0](topics=[kind.TopicData(topic_name=_LOG, partitions=[first])])
        answer = self._controller.ask(request, admin.DescribeQuorumResponse)
        if answer.error_code:
            raise ValueError(f"its controller refuses DescribeQuorum with code {answer.error_code}")
        state = answer.topics[0].partitions[0]
        if not state.error_code:
            group = _group("leader", state.leader_epoch, self._node, max(0, state.high_watermark))
            return group, ("term", "leader", *(["commit"] if state.high_watermark >= 0 else []))
        for path in self._files.glob(f"*/{_LOG}-0/quorum-state"):
            with contextlib.suppress(FileNotFoundError):
                stored = json.loads(path.read_bytes())
                leader = 0 if stored["leaderId"] in (-1, self._node) else stored["leaderId"]
                return _group("follower", stored["leaderEpoch"], leader, 0), ("term", "leader")
        return _group("follower", 0, 0, 0), ()

    def _broker_view(self) -> KafkaSnapshot:
        ask = self._broker.ask
        request = metadata.MetadataRequest[7](topics=None, allow_auto_topic_creation=False)
        answer = ask(request, metadata.MetadataResponse)
        rows = [
            KafkaPartition(
                topic.name,
                x.partition_index,
                max(0, x.leader_id),
                x.leader_epoch,
                tuple(x.replica_nodes),
                tuple(sorted(x.isr_nodes)),
            )
            for topic in answer.topics
            for x in topic.partitions
        ]
        rows.sort(key=lambda row: (not row.is_internal, row.topic, row.number))
        if len(answer.brokers) == self._nodes and not self._has_asked_for_groups:
            # Kafka creates the topic of groups on demand. Until then `coordinator:NAME` would select nothing.
            ask(
                metadata.FindCoordinatorRequest[1](key=GROUPS_TOPIC),
                metadata.FindCoordinatorResponse,
            )
            self._has_asked_for_groups = True
        listing = admin.ListTransactionsRequest[0](state_filters=[], producer_id_filters=[])
        states = ask(listing, admin.ListTransactionsResponse).transaction_states
        return KafkaSnapshot(
            brokers=tuple(sorted(x.node_id for x in answer.brokers)),
            partitions=tuple(rows[:ROWS_MAX]),
            total=len(rows),
            transactional_ids=tuple(sorted(x.transactional_id for x in states)[:ROWS_MAX]),
            has_more_ids=len(states) > ROWS_MAX,
        )


def _group(role: str, term: int, leader: int, commit: int) -> GroupSnapshot:
    return GroupSnapshot(
        0,
        role,
        term,
        vote=0,
        leader=leader,
        last=commit,
        commit=commit,
        applied=commit,
        durable=commit,
        elections=0,
    )
