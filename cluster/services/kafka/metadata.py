"""Metadata and DescribeCluster.

Leaders and replicas follow from the brokers' sessions. The leader epoch of a partition is the term of its Raft group,
so a broker asks one sequencer for each group. It asks the last one first, and keeps the last term if nobody answers.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from kafka import errors

from cluster.client.dlog.admin import Admin
from cluster.client.types import ClientError
from cluster.common.files.endpoints import HOST
from cluster.emulator.status.brokers import NO_LEADER
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.topics import Topics, check_name, topic_id
from cluster.services.kafka.wire import CodeError, Fields, code_of
from node.dlog.catalog import LogSpec
from node.dlog.messages import Failed, Inspect, PartitionReport, Reply
from node.dlog.refusals import Problem
from wal.common.quantities import MS

_CATALOG_WAIT_S: Final = 1.0
"""After this time the last catalog counts, because logs also work while group 0 has no leader."""
_TIMEOUTS_NS: Final[tuple[int, ...]] = (250 * MS, 750 * MS)
"""A frozen node never answers, so the first attempt is short."""
_LAST_LEADER_NS: Final = 500 * MS
_NO_LEADER: Final = errors.LeaderNotAvailableError
_BROKERS_ENDPOINT, _CONTROLLERS_ENDPOINT = 1, 2
_ON_TOPIC: Final = frozenset({3, 4, 5, 6, 7, 8, 10, 11})
_ON_CLUSTER: Final = frozenset({5, 7, 8, 9, 10, 11, 12})
"""There are no ACLs, so a client is authorized for every operation."""


class Metadata:
    """Any thread may use it."""

    def __init__(
        self,
        admin: Admin,
        topics: Topics,
        placement: Placement,
        create_missing: Callable[[str], None],
    ) -> None:
        """`create_missing` creates a topic that a client asks for."""
        self._placement = placement
        self._create_missing = create_missing
        self._admin, self._topics, self._brokers = admin, topics, topics.brokers
        self._router = admin.session.router
        self._terms: dict[int, int] = {}
        """By group: the highest term so far. A leader epoch never falls."""
        self._sequencers: dict[int, int] = {}
        """By group: the node that has last answered for it. Only the session's thread changes it."""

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
        """Answer Metadata. Only librdkafka can need dead brokers in it; other clients would ask them, and fail."""
        lists_all = is_librdkafka and self._topics.spec.kafka_dead_brokers == "listed"
        wants_all = request.topics is None or (request.version == 0 and not request.topics)
        # librdkafka first asks for no topic. If that answer is slow, its consumer may never join its group.
        found = self._described(request, wants_all=wants_all) if wants_all or request.topics else []
        listed = self._brokers.members if lists_all else self._brokers.able
        return self._cluster(request, "node_id", listed) | {"topics": found}

    def _refresh(self) -> bool:
        """Read the catalog, and tell whether that has worked in time."""
        topics = self._topics
        try:
            topics.refresh(_CATALOG_WAIT_S if topics.catalog.by_name else None)
        except ClientError:
            if not topics.catalog.by_name:
                raise  # the connection closes; an empty list of topics would be a lie
            return False
        return True

    def _described(self, request: Any, *, wants_all: bool) -> list[Fields]:
        topics, is_fresh = self._topics, self._refresh()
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
        # Clients recognise the outdated view of a cut-off broker by its old epochs.
        if self._brokers.node not in self._brokers.sessions.silent:
            self._admin.session.run(self._learn_terms, ids)
        for log in logs:
            parts = [self._partition(log, n, request.version) for n in range(len(log.partitions))]
            found.append({"name": log.name, "topic_id": topic_id(log), "partitions": parts})
            if request.include_topic_authorized_operations:
                found[-1]["authorized_operations"] = _ON_TOPIC
        return found

    def _log(self, name: str | None, its_id: Any, *, is_fresh: bool, may_create: bool) -> LogSpec:
        topics = self._topics
        name = topics.name_of(its_id) if its_id and not name else name or ""
        if log := topics.catalog.by_name.get(name):
            return log
        if not is_fresh:
            raise CodeError(_NO_LEADER)
        check_name(name)
        if may_create:  # Kafka answers before it has created the topic
            self._create_missing(name)
        raise CodeError(errors.UnknownTopicOrPartitionError)

    def _partition(self, log: LogSpec, number: int, version: int) -> Fields:
        partition, replicas = log.partitions[number].id, self._placement.replicas(log, number)
        leader, nodes, in_sync = self._brokers.sessions.roles(partition, replicas)
        if leader == NO_LEADER:  # Kafka keeps the last replica outside the ISR (KIP-966)
            in_sync = ()
        offline = [node for node in nodes if node not in self._brokers.able]
        hidden = offline if version == 0 else []
        code = errors.ReplicaNotAvailableError.errno if hidden else 0
        return {
            "error_code": _NO_LEADER.errno if leader == NO_LEADER else code,
            "partition_index": number,
            "leader_id": leader,
            "leader_epoch": self._leader_epoch(partition),
            "replica_nodes": [node for node in nodes if node not in hidden],
            "isr_nodes": list(in_sync),
            "offline_replicas": offline,
        }

    def _leader_epoch(self, partition: int) -> int:
        """Return the last term that this broker has learned, or -1 for unknown.

        Clients believe any leader whose epoch is unknown. So a cut-off broker says 0, which is older than every term.
        """
        is_cut_off = self._brokers.node in self._brokers.sessions.silent
        return self._terms.get(self._group_of(partition), 0 if is_cut_off else -1)

    def _group_of(self, partition: int) -> int:
        return partition % self._topics.spec.dlog_groups

    async def _learn_terms(self, partitions: Sequence[int]) -> None:
        groups: dict[int, list[int]] = {}
        for partition in partitions:
            groups.setdefault(self._group_of(partition), []).append(partition)

        async def learn(group: int) -> None:
            reply = await self._inspect(groups[group][0], self._sequencers.get(group))
            if isinstance(reply, PartitionReport) and reply.now.term >= self._terms.get(group, 0):
                self._terms[group], self._sequencers[group] = reply.now.term, reply.now.sequencer
                self._router.sequencers.update(dict.fromkeys(groups[group], reply.now.sequencer))

        await self._router.loop.gather(map(learn, groups))

    async def _inspect(self, partition: int, last: int | None) -> Reply:
        """Ask the last sequencer for its report, and then all nodes."""
        router, timeouts = self._router, _TIMEOUTS_NS
        reply: Reply = Failed(Problem.UNREACHABLE)
        if last is not None and self._brokers.reaches(last):
            reply = await router.loop.ask(last, Inspect(partition), _LAST_LEADER_NS)
        if isinstance(reply, Failed) and reply.problem is Problem.SILENT:
            timeouts = timeouts[:1]
        for timeout in timeouts:
            if isinstance(reply, Failed):
                router.sequencers.pop(partition, None)
                reply = await router.ask(Inspect(partition), router.loop.now + timeout, timeout)
        return reply
