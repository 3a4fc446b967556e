"""The requests that create, grow, trim and delete topics."""

import contextlib
import uuid
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from kafka import errors
from msgspec.structs import replace

from cluster.client.dlog import changes
from cluster.client.dlog.admin import Admin, new_id_for
from cluster.client.dlog.changes import LogExistsError, NoSuchLogError
from cluster.client.dlog.errors import ReservedLogError
from cluster.client.types import ClientError
from cluster.services.kafka import configs
from cluster.services.kafka.config_requests import described
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.topics import Topics, check_name, topic_id
from cluster.services.kafka.wire import CodeError, Fields, by_partition, code_of, outcome
from node.dlog.catalog import PARTITIONS_MAX, Catalog, LogSpec
from node.dlog.quorums import COPIES_MAX
from node.dlog.records import Nodes

_TWICE: Final = "the request names this topic twice"
_METADATA_TOPIC: Final = "__cluster_metadata"


class TopicRequests:
    """Answers the requests that change topics. Any thread may use it."""

    def __init__(self, admin: Admin, topics: Topics, placement: Placement) -> None:
        self._admin = admin
        self._topics = topics
        self._placement = placement
        self._brokers = topics.brokers
        self._spec = topics.spec

    # ---- creating -------------------------------------------------------------------------

    def _check_new_name(self, name: str) -> None:
        """Raise `CodeError` for an invalid name, or one that differs from another only in '.' and '_'."""
        check_name(name)
        for other in self._topics.catalog.by_name:
            if other != name and other.replace(".", "_") == name.replace(".", "_"):
                text = f"Topic '{name}' collides with existing topic: {other}"
                raise CodeError(errors.InvalidTopicError, text)

    def create_missing(self, name: str) -> None:
        """Create a topic with the defaults, because a client asks for it. Raises `ClientError`."""
        if name == _METADATA_TOPIC:
            raise CodeError(errors.UnknownTopicOrPartitionError)
        self._check_new_name(name)
        with contextlib.suppress(LogExistsError):
            log = configs.new_log(name, replication=self._admin.replication())
            self._add(changes.divided(log, self._spec.kafka_partitions, self._new_id(name)))

    def _new_id(self, name: str) -> int:
        return new_id_for(self._admin.endpoints.cluster_id, name, self._spec.dlog_groups)

    def _add(self, log: LogSpec) -> None:
        self._admin.add(self._placement.pinned(log))
        self._topics.refresh()
        self._placement.await_leaders(log.name)

    def create(self, request: Any) -> Fields:
        """Answer CreateTopics."""
        named = Counter(topic.name for topic in request.topics)

        def create(topic: Any) -> Fields:
            if named[topic.name] > 1:
                raise CodeError(errors.InvalidRequestError, _TWICE)
            if topic.name == _METADATA_TOPIC:
                text = f"Creation of internal topic {topic.name} is prohibited."
                raise CodeError(errors.InvalidRequestError, text)
            self._topics.refresh()
            if topic.name in self._topics.catalog.by_name:
                raise LogExistsError(f"Topic '{topic.name}' already exists.")
            self._check_new_name(topic.name)
            log = self._planned(topic)
            changes.with_log(Catalog(self._topics.logs), log)
            if not request.validate_only:
                self._add(log)
            shown = ("name", "value", "read_only", "config_source", "is_sensitive")
            return {
                "topic_id": None if request.validate_only else topic_id(log),
                "num_partitions": len(log.partitions),
                "replication_factor": log.replication.n,
                "configs": [{key: x[key] for key in shown} for x in described(log)],
            }

        topics = {topic.name: topic for topic in request.topics}
        return {"topics": [{"name": name} | outcome(create, x) for name, x in topics.items()]}

    def _planned(self, topic: Any) -> LogSpec:
        """Return the log that one topic of CreateTopics describes. Raises `CodeError`."""
        count, copies = topic.num_partitions, topic.replication_factor
        assigned: tuple[Nodes, ...] = ()
        if topic.assignments:
            if (count, copies) != (-1, -1):
                text = "with assignments, the partitions and the replication factor must be -1"
                raise CodeError(errors.InvalidRequestError, text)
            given = sorted(topic.assignments, key=lambda x: x.partition_index)
            if [x.partition_index for x in given] != list(range(len(given))):
                text = "the assignments must number the partitions from 0, without gaps"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
            count, copies = len(given), len(given[0].broker_ids)
            assigned = self._assigned(given, copies)
        count = self._spec.kafka_partitions if count == -1 else count
        if not 1 <= count <= PARTITIONS_MAX:
            text = f"a topic must have 1 to {PARTITIONS_MAX} partitions"
            raise CodeError(errors.InvalidPartitionsError, text)
        most = min(COPIES_MAX, len(self._admin.members()))
        if copies != -1 and not 1 <= copies <= most:
            text = f"the replication factor must be from 1 to {most}"
            raise CodeError(errors.InvalidReplicationFactorError, text)
        if empty := [x.name for x in topic.configs if x.value is None]:
            text = f"Null value not supported for topic configs: {empty[0]}"
            raise CodeError(errors.InvalidConfigurationError, text)
        how = self._admin.replication(n=self._topics.default_replicas() if copies == -1 else copies)
        log = configs.new_log(topic.name, replication=how, assigned=assigned)
        log = changes.divided(log, count, self._new_id(topic.name))
        return configs.configured(log, {x.name: x.value for x in topic.configs})

    def _assigned(self, assignments: Sequence[Any], copies: int) -> tuple[Nodes, ...]:
        """Return the replicas that a client has chosen for each partition. Raises `CodeError`."""
        members = self._admin.members()
        found = tuple(tuple(assignment.broker_ids) for assignment in assignments)
        for nodes in found:
            distinct_members = set(nodes) & set(members)
            if copies < 1 or len(nodes) != copies or len(distinct_members) != copies:
                text = f"each partition needs {max(1, copies)} different brokers of {members}"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
            if set(nodes).isdisjoint(self._brokers.able):
                text = f"all brokers of the assignment {list(nodes)} are fenced"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
        return found

    def grow(self, request: Any) -> Fields:
        """Answer CreatePartitions."""
        named = Counter(topic.name for topic in request.topics)

        def grow(topic: Any) -> None:
            if named[topic.name] > 1:
                raise CodeError(errors.InvalidRequestError, _TWICE)
            self._topics.update(
                topic.name, lambda x: self._grown(x, topic), is_trial=request.validate_only
            )
            self._placement.await_leaders(topic.name)

        topics = {topic.name: topic for topic in request.topics}
        return {"results": [{"name": name} | outcome(grow, x) for name, x in topics.items()]}

    def _grown(self, log: LogSpec, topic: Any) -> LogSpec:
        """Return the log with the partitions that one topic of CreatePartitions asks for. Raises `CodeError`."""
        count = len(log.partitions)
        if not count < topic.count <= PARTITIONS_MAX:
            text = f"the topic has {count} partitions; ask for more, up to {PARTITIONS_MAX}"
            raise CodeError(errors.InvalidPartitionsError, text)
        if topic.assignments:
            if len(topic.assignments) != topic.count - count:
                text = f"expected {topic.count - count} assignments, one for each new partition"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
            old = log.assigned + ((),) * (count - len(log.assigned))
            log = replace(log, assigned=old + self._assigned(topic.assignments, log.replication.n))
        return self._placement.pinned(
            changes.grown(log, topic.count, self._new_id(log.name)), count
        )

    # ---- deleting -------------------------------------------------------------------------

    def delete(self, request: Any) -> Fields:
        """Answer DeleteTopics. From version 6 on, it may give a topic's id instead of its name."""
        named = Counter(request.topic_names or [x.name or x.topic_id for x in request.topics or ()])

        def delete(topic: Fields) -> Fields:
            key = topic["name"] if topic["name"] is not None else topic["topic_id"]
            if key is None or named[key] > 1:
                raise CodeError(errors.InvalidRequestError, "give each topic's name or id once")
            if (name := topic["name"]) is None:
                name = self._remove_by_id(topic["topic_id"])
            elif topic["topic_id"]:
                raise CodeError(
                    errors.InvalidRequestError, "give a topic's name or its id, not both"
                )
            else:
                self._remove(name)
            self._topics.refresh()
            return {"name": name}

        return {"responses": [topic | outcome(delete, topic) for topic in doomed(request)]}

    def _remove(self, log: str | LogSpec) -> None:
        try:
            self._admin.remove(log)
        except ReservedLogError as error:  # DeleteTopics has no POLICY_VIOLATION
            raise CodeError(errors.InvalidTopicError, str(error)) from None

    def _remove_by_id(self, wanted: uuid.UUID | None) -> str:
        """Return the name of the removed topic. A later topic of that name is never removed."""
        self._topics.refresh()
        log = self._topics.with_id(wanted)
        try:
            self._remove(log)
        except NoSuchLogError:
            raise CodeError(errors.UnknownTopicIdError) from None
        return log.name

    def trim(self, request: Any) -> Fields:
        """Answer DeleteRecords. The offset -1 means all records."""

        def trim(name: str, number: int, offset: int) -> Fields:
            try:
                self._topics.refresh()
                log = self._topics.log(name, number)
                roles = self._placement.roles(log.partitions[number].id)
                if roles and roles.leader != self._brokers.node:
                    raise CodeError(errors.NotLeaderForPartitionError)
                if "delete" not in configs.value(log, "cleanup.policy"):
                    raise CodeError(errors.PolicyViolationError)
                end = self._admin.offsets(log, [number])[number].stop
                if not -1 <= offset <= end:
                    raise CodeError(errors.OffsetOutOfRangeError)
                return {
                    "low_watermark": self._admin.trim(log, number, end if offset < 0 else offset)
                }
            except ClientError as error:
                code = code_of(
                    error, wrong=errors.OffsetOutOfRangeError, later=errors.RequestTimedOutError
                )
                return {"low_watermark": -1, "error_code": code}

        return {
            "topics": by_partition(
                request.topics, lambda name, x: trim(name, x.partition_index, x.offset)
            )
        }


def doomed(request: Any) -> list[Fields]:
    """Return the topics of a DeleteTopics request, as its response names them."""
    found = [(name, None) for name in request.topic_names or ()]
    found += [(x.name, x.topic_id) for x in request.topics or ()]
    return [{"name": name, "topic_id": its} for name, its in dict.fromkeys(found)]
