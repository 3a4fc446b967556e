"""Metadata and DescribeCluster.

The leader of a partition is its sequencer, and its leader epoch is the term of its Raft group. All partitions of a
group have the same leader and term, and their replicas change only with the term. So a broker asks once for each
group, and remembers the replicas. It asks the last leader first, and names it again if it is only slow: a client that
hears of no leader asks more often, which slows a busy cluster further.

Kafka's brokers learn the leaders from the controller, so they also name a leader to which they have no link. A client
that hears of no leader may ask the same broker for ever. So a broker that finds none asks the nodes directly. It does
the same for an unknown topic, if its own node cannot read the catalog.

In a realistic cluster, leaders and replicas follow from the brokers' sessions.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, Final

from kafka import errors

from cluster.client.types import ClientError
from cluster.dlog.admin import Admin
from cluster.dlog.router import Router
from cluster.gateways.kafka.topics import Topics, topic_id
from cluster.gateways.kafka.wire import CodeError, Fields, code_of
from cluster.system.endpoints import HOST
from cluster.view.brokers import NO_LEADER, Roles
from node.dlog.catalog import PARTITIONS_MAX, LogSpec
from node.dlog.messages import Failed, Inspect, PartitionReport, Reply
from node.dlog.quorums import Placement
from node.dlog.records import Nodes
from node.dlog.refusals import Problem
from node.dlog.status import PartitionSnapshot
from wal.common.quantities import MS

_CATALOG_WAIT_S: Final = 1.0
"""After this time the last catalog counts, because logs also work while group 0 has no leader."""
_TIMEOUTS_NS: Final = (250 * MS, 750 * MS)
"""A frozen node never answers, so the first attempt is short."""
_LAST_LEADER_NS: Final = 500 * MS
_REPLICAS_NS: Final = 500 * MS
"""After this time the last known replicas count, or the planned ones. The next request asks again."""
_NO_LEADER: Final = errors.LeaderNotAvailableError
_BROKERS_ENDPOINT, _CONTROLLERS_ENDPOINT = 1, 2
_ON_TOPIC: Final = frozenset({3, 4, 5, 6, 7, 8, 10, 11})
_ON_CLUSTER: Final = frozenset({5, 7, 8, 9, 10, 11, 12})
"""There are no ACLs, so a client is authorized for every operation."""


async def _inspect(
    router: Router, partition: int, timeouts: Sequence[int]
) -> PartitionReport | None:
    """Ask all nodes for the report of the partition's leader."""
    router.sequencers.pop(partition, None)
    for timeout in timeouts:
        reply = await router.ask(Inspect(partition), router.loop.now + timeout, timeout)
        if isinstance(reply, PartitionReport):
            return reply
    return None


class Metadata:
    """Any thread may use it."""

    def __init__(
        self, admin: Admin, topics: Topics, connect: Callable[[], Admin] | None = None
    ) -> None:
        """`connect` opens an admin that reaches the nodes without the links of this broker's node."""
        self._connect, self._connecting = connect, threading.Lock()
        self._direct_admin: Admin | None = None
        self._admin, self._topics, self._brokers = admin, topics, topics.brokers
        self._router = admin.session.router
        self._replicas: dict[int, tuple[int, Nodes, tuple[str, ...]]] = {}
        """By partition: a term, and the node set and regions of its epoch. Only the session's thread changes it."""
        self._terms: dict[int, int] = {}
        """By group: the highest term so far. A leader epoch never falls."""
        self._led: dict[int, PartitionSnapshot] = {}
        """By group: the last answer of its leader, until that node denies it."""

    def describe_cluster(self, request: Any) -> Fields:
        """Answer DescribeCluster."""
        if request.version >= 1 and request.endpoint_type != _BROKERS_ENDPOINT:
            text = "this is the port of a broker; there are no controllers"
            is_known = request.endpoint_type == _CONTROLLERS_ENDPOINT
            kind = (
                errors.MismatchedEndpointTypeError
                if is_known
                else errors.UnsupportedEndpointTypeError
            )
            return {"error_code": kind.errno, "error_message": text}
        return self._cluster(request, "broker_id", self._brokers.able)

    def _cluster(self, request: Any, id_field: str, listed: Collection[int]) -> Fields:
        brokers, able = self._brokers, self._brokers.able
        found: Fields = {
            "brokers": [
                {id_field: node, "host": HOST, "port": port}
                for node, port in brokers.members.items()
                if node in listed
            ],
            "cluster_id": self._admin.endpoints.cluster_id.hex(),
            "controller_id": brokers.node if brokers.node in able else able[0],
        }
        if request.include_cluster_authorized_operations:
            found["authorized_operations"] = _ON_CLUSTER
        return found

    def answer(self, request: Any, *, is_librdkafka: bool = False) -> Fields:
        """Answer Metadata. Only librdkafka needs dead brokers in it; other clients would ask them, and fail."""
        lists_all = is_librdkafka and self._topics.spec.kafka_dead_brokers == "listed"
        wants_all = request.topics is None or (request.version == 0 and not request.topics)
        # librdkafka first asks for no topic. If that answer is slow, its consumer may never join its group.
        found = self._described(request, wants_all=wants_all) if wants_all or request.topics else []
        leaders = {part["leader_id"] for topic in found for part in topic["partitions"]}
        listed = leaders.union(self._brokers.members if lists_all else self._brokers.able)
        return self._cluster(request, "node_id", listed) | {"topics": found}

    def _direct(self) -> Admin | None:
        """Return the way around this node's links. A realistic cluster has none."""
        if self._connect is None or self._brokers.sessions is not None:
            return None
        with self._connecting:
            self._direct_admin = self._direct_admin or self._connect()
        return self._direct_admin

    def _refresh(self, request: Any) -> bool:
        """Read the catalog, and tell whether that has worked in time."""
        topics = self._topics
        try:
            topics.refresh(_CATALOG_WAIT_S if topics.by_name else None)
        except ClientError:
            if not topics.by_name:
                raise  # the connection closes; an empty list of topics would be a lie
            is_known = all(x.name in topics.by_name for x in request.topics or ())
            if not is_known and (direct := self._direct()):
                with suppress(ClientError):
                    topics.refresh(_CATALOG_WAIT_S, client=direct.map)
            return False  # the node still could not create a topic
        return True

    def _described(self, request: Any, *, wants_all: bool) -> list[Fields]:
        topics, is_fresh = self._topics, self._refresh(request)
        logs, found = list[LogSpec](), list[Fields]()
        if wants_all:
            logs += topics.logs
        may_create = request.allow_auto_topic_creation
        for name, its in dict.fromkeys((x.name, x.topic_id) for x in request.topics or ()):
            try:
                logs.append(self._log(name, its, is_fresh=is_fresh, may_create=may_create))
            except ClientError as error:
                code = code_of(error, wrong=errors.InvalidTopicError, later=_NO_LEADER)
                shown = name if request.version >= 12 else name or ""
                found.append({"name": shown, "topic_id": its, "error_code": code, "partitions": []})
        ids = [partition.id for log in logs for partition in log.partitions]
        leaders = self._admin.session.run(self._leaders, ids)
        if missing := {group: x for x in ids if (group := self._group_of(x)) not in leaders}:
            leaders |= self._leaders_behind_cuts(missing)
        for log in logs:
            parts = [
                self._partition(log, n, leaders, request.version)
                for n in range(len(log.partitions))
            ]
            found.append({"name": log.name, "topic_id": topic_id(log), "partitions": parts})
            if request.include_topic_authorized_operations:
                found[-1]["authorized_operations"] = _ON_TOPIC
        return found

    def _log(self, name: str | None, its_id: Any, *, is_fresh: bool, may_create: bool) -> LogSpec:
        topics = self._topics
        name = topics.name_of(its_id) if its_id and not name else name or ""
        if log := topics.by_name.get(name):
            return log
        if not is_fresh:
            raise CodeError(_NO_LEADER)
        topics.check_name(name)
        if not may_create:
            raise CodeError(errors.UnknownTopicOrPartitionError)
        topics.create_missing(name)
        if topics.spec.realistic:  # Kafka answers before it has created the topic
            raise CodeError(errors.UnknownTopicOrPartitionError)
        return topics.log(name)

    def _partition(
        self, log: LogSpec, number: int, leaders: dict[int, PartitionSnapshot], version: int
    ) -> Fields:
        partition, sessions = log.partitions[number].id, self._brokers.sessions
        group = self._group_of(partition)
        if sessions is None:
            leader, nodes, in_sync = self._of_sequencer(log, number, leaders.get(group))
        else:
            leader, nodes, in_sync = sessions.roles(partition, self._topics.replicas(log, number))
            if leader == NO_LEADER:  # Kafka 4 keeps the last replica outside the ISR (KIP-966)
                in_sync = ()
        offline = [node for node in nodes if node not in self._brokers.able and node != leader]
        hidden = offline if version == 0 else []
        code = errors.ReplicaNotAvailableError.errno if hidden else 0
        return {
            "error_code": _NO_LEADER.errno if leader == NO_LEADER else code,
            "partition_index": number,
            "leader_id": leader,
            "leader_epoch": self._terms.get(group, -1),
            "replica_nodes": [node for node in nodes if node not in hidden],
            "isr_nodes": [node for node in in_sync if node not in hidden],
            "offline_replicas": offline,
        }

    def _of_sequencer(self, log: LogSpec, number: int, row: PartitionSnapshot | None) -> Roles:
        """Without sessions, the sequencer leads, and the node set of its epoch has the replicas."""
        partition, brokers = log.partitions[number].id, self._brokers
        term, nodes, regions = self._replicas.get(partition, (-1, (), ()))
        leader = row.sequencer if row and row.sequencer in brokers.ports else NO_LEADER
        up = {leader, *brokers.able}
        if not nodes:  # it is new, or its leader is busy; these are the nodes that it chooses
            chosen = log.placement(
                partition, tuple(sorted(brokers.members)), leader, up, regions=brokers.regions
            )
            nodes, regions = chosen.nodes, chosen.regions
        in_sync = tuple(node for node in nodes if node in up)
        is_sealing = row is not None and term < row.term
        placement = Placement(log.replication, nodes, regions=regions)
        if not in_sync or (is_sealing and not placement.can_seal(up)):
            leader = NO_LEADER
        return Roles(leader, nodes, in_sync or nodes[:1])  # Kafka 3.9 never shows an empty ISR

    def _group_of(self, partition: int) -> int:
        return partition % self._topics.spec.dlog_groups

    def _leaders_behind_cuts(self, partitions: dict[int, int]) -> dict[int, PartitionSnapshot]:
        """Take one partition for each group, and ask for its leader as a client would."""
        if (direct := self._direct()) is None:
            return {}
        session = direct.session
        asked = (_inspect(session.router, x, _TIMEOUTS_NS[:1]) for x in partitions.values())
        reports = session.run(session.router.loop.gather, asked)

        async def adopt() -> dict[int, PartitionSnapshot]:
            leaders = {}
            for (group, partition), report in zip(partitions.items(), reports, strict=True):
                if report and report.now.term >= self._terms.get(group, 0):
                    self._learn(partition, report)
                    leaders[group], self._terms[group] = report.now, report.now.term
            return leaders

        return self._admin.session.run(adopt)

    async def _leaders(self, partitions: Sequence[int]) -> dict[int, PartitionSnapshot]:
        """Return what the leader of each group says about one of its partitions. Learn new replicas."""
        if len(self._replicas) > 2 * PARTITIONS_MAX:
            self._replicas = {x: self._replicas[x] for x in partitions if x in self._replicas}
        groups: dict[int, list[int]] = {}
        for partition in partitions:
            groups.setdefault(self._group_of(partition), []).append(partition)
        loop = self._router.loop
        rows = await loop.gather(self._ask_leader(its[0]) for its in groups.values())
        answers = zip(groups, rows, strict=True)
        leaders = {x: row for x, row in answers if row and row.term >= self._terms.get(x, 0)}
        self._led |= leaders
        self._terms |= {group: row.term for group, row in leaders.items()}
        # Only now, because a thousand of these questions would delay those for the leaders.
        asked = {
            x: loop.ask(row.sequencer, Inspect(x), _REPLICAS_NS)
            for group, row in leaders.items()
            for x in groups[group][1:]
            if self._replicas.get(x, (0,))[0] != row.term
        }
        for group, row in leaders.items():
            self._router.sequencers.update(dict.fromkeys(groups[group], row.sequencer))
        for partition, reply in asked.items():
            self._learn(partition, await reply)
        return leaders

    async def _ask_leader(self, partition: int) -> PartitionSnapshot | None:
        group = self._group_of(partition)
        last = self._led.get(group)
        if last is None or not self._brokers.reaches(last.sequencer):
            return await self._ask_all(partition, _TIMEOUTS_NS)
        reply = await self._router.loop.ask(last.sequencer, Inspect(partition), _LAST_LEADER_NS)
        if isinstance(reply, PartitionReport):
            self._learn(partition, reply)
            return reply.now
        if isinstance(reply, Failed) and reply.problem is Problem.SILENT:
            found = await self._ask_all(partition, _TIMEOUTS_NS[:1])
            return found or (last if self._brokers.reaches(last.sequencer) else None)
        self._led.pop(group, None)
        return await self._ask_all(partition, _TIMEOUTS_NS)

    async def _ask_all(self, partition: int, timeouts: Sequence[int]) -> PartitionSnapshot | None:
        if report := await _inspect(self._router, partition, timeouts):
            self._learn(partition, report)
            return report.now
        return None

    def _learn(self, partition: int, reply: Reply) -> None:
        if (
            isinstance(reply, PartitionReport) and reply.epochs
        ):  # until the new epoch is open, this is the one before
            self._replicas[partition] = reply.epochs[-1].number, reply.now.nodes, reply.now.regions
