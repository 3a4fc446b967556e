"""Topics are logs: a broker's copy of the catalog, and the requests that create, grow, trim and delete topics."""

import contextlib
import time
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from kafka import errors
from msgspec.structs import replace

from cluster.client.dlog import changes
from cluster.client.dlog.admin import Admin, new_id_for
from cluster.client.dlog.changes import LogExistsError, NoSuchLogError
from cluster.client.dlog.errors import LogError, ReservedLogError
from cluster.client.dlog.map import decoded
from cluster.client.dlog.reserved import Guard, may_be_reserved
from cluster.client.types import ClientError, NoQuorumDefiniteError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.brokers import BrokerSessions, Roles
from cluster.services.kafka import configs
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.configs import CONFIGS, Kind
from cluster.services.kafka.wire import CodeError, Fields, by_partition, code_of
from node.dlog.catalog import CATALOG_KEY, FORMAT, PARTITIONS_MAX, Catalog, LogSpec
from node.dlog.copysets import alternating
from node.dlog.loop import Signal
from node.dlog.messages import EndEpoch, Inspect, PartitionReport
from node.dlog.quorums import COPIES_MAX
from node.dlog.records import Nodes
from node.kv.model import WAIT_MS_MAX, Compare, KeyValue
from node.policy.preference import preferred_node
from wal.common.quantities import SECOND

_OF_TOPIC: Final = 1
_DEFAULT: Final = 5
"""Sources of a config."""
_TWICE: Final = "the request names this topic twice"
_METADATA_TOPIC: Final = "__cluster_metadata"
_HANDOVER_S: Final = 2.0
"""An idle group moves to its preferred node within a few heartbeats. A busy one does not move."""
_LOOK_S: Final = 0.02


class Topics:
    """Any thread may use it. A watch keeps the catalog fresh; without a quorum, the last one counts."""

    def __init__(self, admin: Admin, brokers: Brokers, spec: ClusterSpec) -> None:
        self.brokers, self.spec = brokers, spec
        self.by_name: dict[str, LogSpec] = {}
        """It is replaced, and never changed."""
        self._admin, self._map = admin, admin.session.map_of(admin.map)
        self._guard = Guard(admin.map)
        self._writable: set[int] = set()
        """The ids of users' logs that are named like those of a view."""
        self._item: KeyValue | None = None
        self._revision = 0
        """Of the catalog. It is set after `by_name`, so no thread finds it newer than that."""
        self._staying: dict[int, int] = {}
        """By Raft group: a term whose leader has not handed over in time."""
        self._places: dict[int, tuple[LogSpec, int]] = {}
        """By the id of a partition: its log and its number."""
        self.roles_changed = Signal()
        """For the thread of the session."""
        brokers.on_change = lambda old, new: admin.session.submit(lambda: self._take_over(old, new))
        admin.session.submit(self._watch)

    # ---- the catalog ----------------------------------------------------------------------

    async def _watch(self) -> None:
        """Wait at our own node. To wait at the leader would keep group 0 busy for ever."""
        own = self._admin.session.map_of(self._admin.map, copy_of=self.brokers.node)
        while True:
            try:
                revision = await own.revision()
                await self._read()
                await own.changed(CATALOG_KEY, CATALOG_KEY + b"\0", revision, step_ms=WAIT_MS_MAX)
            except ClientError:
                await self._map.loop.sleep(SECOND // 4)

    async def _read(self) -> None:
        before = self._item
        item = await self._map.get(CATALOG_KEY)
        found, known = (x.mod_revision if x else 0 for x in (item, self._item))
        # Another read may have overtaken this one.
        if found > known or (self._item is before and item != before):
            logs = decoded(item, Catalog, newest=FORMAT).logs if item else ()
            self._places = {x.id: (log, n) for log in logs for n, x in enumerate(log.partitions)}
            self._item, self.by_name = item, {log.name: log for log in logs}
            self._revision = found

    def refresh(self, wait_s: float | None = None) -> None:
        """Make sure that the catalog has all changes up to now. Raises `ClientError`."""
        try:
            self._admin.session.submit(self._read).result(wait_s)
        except TimeoutError:
            raise NoQuorumDefiniteError("the list of topics cannot be read in time") from None

    def unchanged(self) -> Compare:
        """Return the condition that the catalog is still the one that this broker has. Call it before `log`."""
        return Compare(CATALOG_KEY, "mod_revision", "=", self._revision)

    def log(self, name: str, partition: int = 0) -> LogSpec:
        """Return a log that has a partition. Raises `NoSuchLogError`, or another `ClientError`."""
        for is_fresh in (False, True):
            if is_fresh:
                self.refresh()
            log = self.by_name.get(name)
            if log is not None and 0 <= partition < len(log.partitions):
                return log
        which = f" with a partition {partition}" if partition else ""
        raise NoSuchLogError(f"there is no topic {name[:300]!r}{which}")

    def check_writable(self, log: LogSpec) -> None:
        """Raise `CodeError` for a log of a view, as Kafka does for its internal topics; or another `ClientError`."""
        if self._needs_guard(log):
            try:
                self._guard.check_write(log, self.by_name)
            except ReservedLogError as error:
                raise CodeError(errors.InvalidTopicError, str(error)) from None
            self._writable.add(log.partitions[0].id)

    def _needs_guard(self, log: LogSpec) -> bool:
        """Tell whether only the cluster can say if a log belongs to a view."""
        return (
            may_be_reserved(log.name, self.by_name) and log.partitions[0].id not in self._writable
        )

    def is_known_writable(self, name: str, partition: int) -> bool:
        """Tell whether `log` and `check_writable` would accept a partition now, without asking the cluster."""
        log = self.by_name.get(name)
        if log is None or not 0 <= partition < len(log.partitions):
            return False
        return not self._needs_guard(log)

    def id_of(self, name: str, partition: int) -> int:
        """Return the id of a partition. Raises as `log` does."""
        return self.log(name, partition).partitions[partition].id

    def name_of(self, wanted: uuid.UUID | None) -> str:
        """Return the name for a topic id. Raises `CodeError`."""
        return self.with_id(wanted).name

    def with_id(self, wanted: uuid.UUID | None) -> LogSpec:
        """Return the log for a topic id. Raises `CodeError`."""
        for log in self.logs:
            if topic_id(log) == wanted:
                return log
        raise CodeError(errors.UnknownTopicIdError)

    @property
    def logs(self) -> tuple[LogSpec, ...]:
        """All logs."""
        return tuple(self.by_name.values())

    def update(self, name: str, change: Callable[[LogSpec], LogSpec], *, is_trial: bool) -> None:
        """Change a topic, or only try whether that would work. Raises `ClientError`."""
        self.refresh()
        new = change(old := self.log(name))
        changes.with_log(Catalog(self.logs), new)
        if is_trial:
            self._guard.check_change(old, new)
        else:
            self._admin.update(name, change)
            self.refresh()

    # ---- replicas -------------------------------------------------------------------------

    def roles(self, partition: int) -> Roles | None:
        """Return the brokers of a partition; None if it was removed."""
        place = self._places.get(partition)
        return self.brokers.sessions.roles(partition, self.replicas(*place)) if place else None

    def replicas(self, log: LogSpec, number: int) -> Nodes:
        """See `LogSpec.replicas`. While all is well, the first one also runs the sequencer."""
        spec = self.spec
        group = spec.groups + log.partitions[number].id % spec.dlog_groups
        first = preferred_node(group, range(1, spec.nodes + 1), spec.preferred_leader)
        return log.replicas(
            number, tuple(sorted(self.brokers.members)), first, regions=self.brokers.regions
        )

    def _pinned(self, log: LogSpec, since: int = 0) -> LogSpec:
        """Store the replicas, so that new nodes change nothing. From `since` on, avoid fenced brokers."""
        assigned, able = [], self.brokers.able
        for number in range(len(log.partitions)):
            nodes = self.replicas(log, number)
            if number >= since and not any(log.assigned[number : number + 1]):
                order = sorted(dict.fromkeys((*nodes, *able)), key=lambda node: node not in able)
                order[: len(able)] = alternating(order[: len(able)], self.brokers.regions)
                nodes = tuple(order[: len(nodes)])
            assigned.append(nodes)
        return replace(log, assigned=tuple(assigned))

    async def _take_over(self, old: BrokerSessions, new: BrokerSessions) -> None:
        """Begin a new leader epoch in the partitions that have come to this broker."""
        self.roles_changed.fire()
        router, gained = self._admin.session.router, {}
        for its, place in self._places.items():
            before, after = (x.roles(its, self.replicas(*place)).leader for x in (old, new))
            if before != after == self.brokers.node:
                gained[its % self.spec.dlog_groups] = its

        async def renew(partition: int) -> None:
            router.sequencers.pop(partition, None)
            deadline = router.loop.now + SECOND
            if isinstance(
                report := await router.ask(Inspect(partition), deadline), PartitionReport
            ):
                await router.ask(EndEpoch(partition, report.now.term, drain=True), deadline)

        await router.loop.gather(map(renew, gained.values()))

    # ---- creating -------------------------------------------------------------------------

    def default_replicas(self) -> int:
        """Return the replication factor of a topic that names none."""
        return self._admin.replication().n

    def check_name(self, name: str) -> None:
        """Raise `CodeError` unless a topic may have this name."""
        try:
            changes.check(LogSpec(name), None)
        except LogError:
            text = "a topic's name must have 1 to 249 letters, digits, '.', '_' or '-'"
            raise CodeError(errors.InvalidTopicError, text) from None
        if name in (".", ".."):
            raise CodeError(errors.InvalidTopicError, "a topic cannot be named '.' or '..'")

    def _check_new_name(self, name: str) -> None:
        self.check_name(name)
        for other in self.by_name:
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
            self._add(changes.divided(log, self.spec.kafka_partitions, self._new_id(name)))

    def _new_id(self, name: str) -> int:
        return new_id_for(self._admin.endpoints.cluster_id, name, self.spec.dlog_groups)

    def _add(self, log: LogSpec) -> None:
        self._admin.add(self._pinned(log))
        self.refresh()
        self._await_leaders(log.name)

    def _await_leaders(self, name: str) -> None:
        # The partitions exist, even if their leaders are late.
        with contextlib.suppress(ClientError):
            self._await_handovers(self.log(name))
            self._admin.offsets(name)

    def _await_handovers(self, log: LogSpec) -> None:
        """Any node may win the first election of a Raft group. Clients should not see it hand over."""
        spec, brokers, deadline = self.spec, self.brokers, None
        groups = {spec.groups + x.id % spec.dlog_groups: n for n, x in enumerate(log.partitions)}
        while groups:
            reports = self._admin.describe(log.name, groups.values())
            deadline = deadline or time.monotonic() + _HANDOVER_S
            for group, number in list(groups.items()):
                row, members = reports[number].now, reports[number].members
                preferred = preferred_node(group, members, spec.preferred_leader)
                if time.monotonic() >= deadline:
                    self._staying[group] = row.term
                will_move = preferred != row.sequencer and preferred in brokers.able
                if not will_move or self._staying.get(group) == row.term:
                    del groups[group]
            time.sleep(_LOOK_S if groups else 0)

    def create(self, request: Any) -> Fields:
        """Answer CreateTopics."""
        named = Counter(topic.name for topic in request.topics)

        def create(topic: Any) -> Fields:
            if named[topic.name] > 1:
                raise CodeError(errors.InvalidRequestError, _TWICE)
            if topic.name == _METADATA_TOPIC:
                text = f"Creation of internal topic {topic.name} is prohibited."
                raise CodeError(errors.InvalidRequestError, text)
            self.refresh()
            if topic.name in self.by_name:
                raise LogExistsError(f"Topic '{topic.name}' already exists.")
            self._check_new_name(topic.name)
            log = self._planned(topic)
            changes.with_log(Catalog(self.logs), log)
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
        count = self.spec.kafka_partitions if count == -1 else count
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
        how = self._admin.replication(n=self.default_replicas() if copies == -1 else copies)
        log = configs.new_log(topic.name, replication=how, assigned=assigned)
        log = changes.divided(log, count, self._new_id(topic.name))
        return configs.configured(log, {x.name: x.value for x in topic.configs})

    def _assigned(self, assignments: Sequence[Any], copies: int) -> tuple[Nodes, ...]:
        members, found = self._admin.members(), tuple(tuple(x.broker_ids) for x in assignments)
        for nodes in found:
            if not 0 < copies == len(nodes) == len(set(nodes) & set(members)):
                text = f"each partition needs {max(1, copies)} different brokers of {members}"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
            if set(nodes).isdisjoint(self.brokers.able):
                text = f"all brokers of the assignment {list(nodes)} are fenced"
                raise CodeError(errors.InvalidReplicationAssignmentError, text)
        return found

    def grow(self, request: Any) -> Fields:
        """Answer CreatePartitions."""
        named = Counter(topic.name for topic in request.topics)

        def grow(topic: Any) -> None:
            if named[topic.name] > 1:
                raise CodeError(errors.InvalidRequestError, _TWICE)
            self.update(topic.name, lambda x: self._grown(x, topic), is_trial=request.validate_only)
            self._await_leaders(topic.name)

        topics = {topic.name: topic for topic in request.topics}
        return {"results": [{"name": name} | outcome(grow, x) for name, x in topics.items()]}

    def _grown(self, log: LogSpec, topic: Any) -> LogSpec:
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
        return self._pinned(changes.grown(log, topic.count, self._new_id(log.name)), count)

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
            self.refresh()
            return {"name": name}

        return {"responses": [topic | outcome(delete, topic) for topic in doomed(request)]}

    def _remove(self, log: str | LogSpec) -> None:
        try:
            self._admin.remove(log)
        except ReservedLogError as error:  # DeleteTopics has no POLICY_VIOLATION
            raise CodeError(errors.InvalidTopicError, str(error)) from None

    def _remove_by_id(self, wanted: uuid.UUID | None) -> str:
        """Return the name of the removed topic. A later topic of that name is never removed."""
        self.refresh()
        log = self.with_id(wanted)
        try:
            self._remove(log)
        except NoSuchLogError:
            raise CodeError(errors.UnknownTopicIdError) from None
        return log.name

    def trim(self, request: Any) -> Fields:
        """Answer DeleteRecords. The offset -1 means all records."""

        def trim(name: str, number: int, offset: int) -> Fields:
            try:
                self.refresh()
                log = self.log(name, number)
                roles = self.roles(log.partitions[number].id)
                if roles and roles.leader != self.brokers.node:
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


def topic_id(log: LogSpec) -> uuid.UUID:
    """Return the id of a topic. A later topic of the same name has another one."""
    return uuid.UUID(int=1 << 126 | log.partitions[0].id)


def outcome[T](work: Callable[[T], Fields | None], part: T) -> Fields:
    """Do one part of a request. Return its fields, with an error code and a message."""
    try:
        return {"error_code": 0, "error_message": None} | (work(part) or {})
    except ClientError as error:
        return {"error_code": _code(error), "error_message": str(error)[:1000]}


def _code(error: ClientError) -> int:
    if isinstance(error, LogExistsError):
        return int(errors.TopicAlreadyExistsError.errno)
    return code_of(error, wrong=errors.InvalidRequestError, later=errors.RequestTimedOutError)


def described(log: LogSpec) -> list[Fields]:
    """Return all configs of a topic, as DescribeConfigs lists them."""
    own, defaults, found = configs.own(log), configs.defaults(log), []
    for name in sorted(CONFIGS.keys() | own.keys()):
        config = CONFIGS.get(name)
        values = [(name, own[name], _OF_TOPIC)] if name in own else []
        values += [(config.of_broker or name, defaults[name], _DEFAULT)] if config else []
        found.append(entry(config.kind if config else Kind.STRING, *values) | {"name": name})
    return found


def entry(kind: Kind, *values: tuple[str, str | None, int]) -> Fields:
    """Describe a config. Each value comes with its name and its source; the first one is in force."""
    name, value, source = values[0]
    return {
        "name": name,
        "value": value,
        "read_only": False,
        "is_default": source == _DEFAULT,
        "config_source": source,
        "is_sensitive": False,
        "synonyms": [{"name": x[0], "value": x[1], "source": x[2]} for x in values],
        "config_type": int(kind),
        "documentation": None,
    }
