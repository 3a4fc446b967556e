"""The table of Kafka's requests: their versions, and who answers each.

These responses differ from Kafka's, besides those in docs/reference/kafka-api.md:

- For the logs of a view, Produce and DeleteTopics fail with INVALID_TOPIC_EXCEPTION, and other harmful changes with
  POLICY_VIOLATION.
- With `acks=1`, a Produce response may lack the log start offset, and DescribeProducers lists the extra producer of
  `backlog`.
- In DescribeProducers, a producer's last timestamp and coordinator epoch are -1.
- DescribeGroups omits the authorized operations. A rebalance does not wait for a client after MEMBER_ID_REQUIRED.
- An expired transaction is aborted when a client next meets it, or within about 10 s if it has written records.
- If the coordinator moves within a second after a transaction's markers, the state shows as PrepareCommit or
  PrepareAbort until the id is used again.
- A planned change of leader waits up to an election timeout for the batches in flight.
- A busy broker keeps its roles, however late its status is. If no fault explains why the leader of group 0 does not
  hear a running node, the node counts as cut off only after 9 s.
- A log from `raftdeck dlog create --compact` has no segments until a Kafka client changes one of its compaction configs.
"""

import struct
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from kafka import errors
from kafka.protocol import admin as a
from kafka.protocol import consumer as c
from kafka.protocol import metadata as m
from kafka.protocol import producer as p

from cluster.client.dlog.admin import Admin
from cluster.common.files.copies import Incarnation
from cluster.common.files.requests import Access, Trait
from cluster.emulator.faults.apis import KAFKA_WRITES
from cluster.emulator.spec import ClusterSpec
from cluster.services.kafka.audit import check_answer
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.commits import Commits
from cluster.services.kafka.config_requests import ConfigRequests
from cluster.services.kafka.faults import failed, failed_in_part, kind_of, topics_in, traits_of
from cluster.services.kafka.fetch import Fetcher
from cluster.services.kafka.groups import Groups
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.membership import Shortcuts
from cluster.services.kafka.metadata import Metadata
from cluster.services.kafka.offsets import Offsets
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.producers import Producers
from cluster.services.kafka.records import NEWEST_VERSION
from cluster.services.kafka.topic_requests import TopicRequests
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.transactions import Transactions
from cluster.services.kafka.wire import Fields, framed


class Description(NamedTuple):
    """A request. The kind is empty if it is not supported."""

    kind: str = ""
    topics: tuple[str, ...] = ()
    access: Access = "read"
    has_reply: bool = True
    version: int = 0
    traits: tuple[Trait, ...] = ()


class _Api(NamedTuple):
    request: Any
    oldest: int
    newest: int
    answer: Callable[[Any], Fields]


def _by_the_server(_request: Any) -> Fields:
    raise AssertionError("the server passes Produce to `Records` itself")


class Broker:
    """What all connections of a gateway share."""

    def __init__(self, admin: Admin, node: int, spec: ClusterSpec, shortcuts: Shortcuts) -> None:
        self.admin, self.brokers = admin, Brokers(node)
        self.topics = Topics(admin, self.brokers, spec)
        self.placement = Placement(admin, self.topics)
        self.brokers.subscribe(self.placement.on_sessions_change)
        self.topic_requests = TopicRequests(admin, self.topics, self.placement)
        self.metadata = Metadata(
            admin, self.topics, self.placement, self.topic_requests.create_missing
        )
        self.groups = Groups(admin, self.brokers, spec, shortcuts)
        self.commits = Commits(admin, self.topics, self.groups)
        self.transactions = Transactions(admin, self.topics, self.commits)
        self.producers = Producers(admin, self.topics, self.placement)

    def give_up(self, *, everything: bool) -> None:
        """Stop coordinating what has moved to another broker, or all. It does not block."""
        self.groups.coordinator.give_up(everything=everything)
        self.transactions.tenures.give_up(everything=everything)


class Connection:
    """Answers the requests of one client."""

    def __init__(
        self, broker: Broker, backlogs: Backlogs, incarnation: Incarnation | None = None
    ) -> None:
        self.incarnation = incarnation
        """The copy of a user's service that the client is."""
        self.quiet_at = 0.0
        """When no request was last seen waiting on this connection (monotonic s). The next one came later."""
        self._is_librdkafka = False
        self._topics = broker.topics
        topics, metadata = broker.topics, broker.metadata
        leaders = Leaders(broker.admin.session, broker.placement)
        fetcher = Fetcher(broker.admin, topics, leaders, backlogs)
        offsets = Offsets(broker.admin, topics, leaders)
        configs = ConfigRequests(topics)
        apis = (
            _Api(m.ApiVersionsRequest, 0, 4, self._greet),
            _Api(
                m.MetadataRequest,
                0,
                12,
                lambda x: metadata.answer(x, is_librdkafka=self._is_librdkafka),
            ),
            _Api(a.DescribeClusterRequest, 0, 1, metadata.describe_cluster),
            _Api(m.FindCoordinatorRequest, 0, 6, broker.brokers.find),
            # Kafka also offers versions that it refuses. Without 0, old librdkafka would not compress.
            _Api(p.ProduceRequest, 0, NEWEST_VERSION, _by_the_server),
            _Api(c.FetchRequest, 4, 17, fetcher.fetch),
            _Api(c.ListOffsetsRequest, 1, 9, offsets.list_offsets),
            _Api(c.OffsetForLeaderEpochRequest, 2, 4, offsets.epoch_ends),
            _Api(a.CreateTopicsRequest, 2, 7, broker.topic_requests.create),
            _Api(a.CreatePartitionsRequest, 0, 3, broker.topic_requests.grow),
            _Api(a.DeleteTopicsRequest, 1, 6, broker.topic_requests.delete),
            _Api(a.DeleteRecordsRequest, 0, 2, broker.topic_requests.trim),
            _Api(a.DescribeConfigsRequest, 1, 4, configs.describe),
            _Api(a.AlterConfigsRequest, 0, 2, configs.replace),
            _Api(a.IncrementalAlterConfigsRequest, 0, 1, configs.edit),
            *self._of_coordinators(broker),
        )
        self._apis = {api.request.API_KEY: api for api in apis}

    def _of_coordinators(self, broker: Broker) -> tuple[_Api, ...]:
        groups, commits, transactions = broker.groups, broker.commits, broker.transactions

        def dated(answer: Callable[[Any, float], Fields]) -> Callable[[Any], Fields]:
            return lambda request: answer(request, self.quiet_at)

        return (
            _Api(c.JoinGroupRequest, 0, 9, lambda request: groups.join(request, self.incarnation)),
            _Api(c.SyncGroupRequest, 0, 5, groups.sync),
            _Api(c.HeartbeatRequest, 0, 4, groups.heartbeat),
            _Api(c.LeaveGroupRequest, 0, 5, groups.leave),
            _Api(c.OffsetCommitRequest, 2, 9, dated(commits.commit)),
            _Api(c.OffsetFetchRequest, 1, 9, commits.fetch),
            _Api(c.OffsetDeleteRequest, 0, 0, dated(commits.delete)),
            _Api(a.ListGroupsRequest, 0, 5, groups.listing),
            _Api(a.DescribeGroupsRequest, 0, 5, groups.describe),
            _Api(a.DeleteGroupsRequest, 0, 2, groups.delete),
            _Api(p.InitProducerIdRequest, 0, 5, dated(transactions.start)),
            # Only brokers send the later versions.
            _Api(p.AddPartitionsToTxnRequest, 0, 3, dated(transactions.add_partitions)),
            _Api(p.AddOffsetsToTxnRequest, 0, 4, dated(transactions.add_offsets)),
            _Api(p.TxnOffsetCommitRequest, 0, 4, dated(transactions.commit_offsets)),
            _Api(p.EndTxnRequest, 0, 4, dated(transactions.end)),
            _Api(a.ListTransactionsRequest, 0, 1, broker.producers.list_transactions),
            _Api(a.DescribeTransactionsRequest, 0, 0, broker.producers.describe_transactions),
            _Api(a.DescribeProducersRequest, 0, 0, broker.producers.describe_producers),
        )

    def _greet(self, request: Any) -> Fields:
        # A library on top of librdkafka has its own name, and a version such as "2.12.0-rdkafka-2.12.0".
        software = f"{request.client_software_name} {request.client_software_version}"
        self._is_librdkafka = "rdkafka" in software or software.startswith("confluent-kafka")
        return self._versions()

    def _versions(self) -> Fields:
        listed = (
            {"api_key": key, "min_version": x.oldest, "max_version": x.newest}
            for key, x in self._apis.items()
        )
        return {"api_keys": list(listed)}

    def describe(self, frame: bytes) -> Description:
        """Return what faults and the record need to know about a request. It may block."""
        key, version = struct.unpack_from(">hh", frame)
        api = self._apis.get(key)
        if api is None or not api.oldest <= version <= api.newest:
            return Description()
        request = api.request.decode(frame, version=version, header=True)
        kind, topics = kind_of(api.request), tuple(topics_in(request, self._topics))
        access: Access = "write" if getattr(request, "acks", -1) == -1 else "early write"
        has_reply = bool(request.expect_response())
        if kind not in KAFKA_WRITES:
            access = "read"
        traits = tuple(traits_of(kind, request))
        return Description(kind, topics, access, has_reply, version, traits)

    def answer(
        self, frame: bytes, error_code: int = 0, *, in_part: bool = False
    ) -> tuple[Fields, bytes]:
        """Return the response, and its frame (empty if the client wants none). Raises for a malformed request.

        With an `error_code`, the request is not applied, and fails with that code; `in_part`, only its last partition.
        """
        key, version, correlation_id = struct.unpack_from(">hhi", frame)
        api = self._apis.get(key)
        if api is not None and api.oldest <= version <= api.newest:
            request = api.request.decode(frame, version=version, header=True)
            kind = response_of(api.request)
            if error_code:
                fail = failed_in_part if in_part else failed
                fields = fail(kind_of(api.request), request, error_code, api.answer)
            else:
                fields = api.answer(request)
                check_answer(kind_of(api.request), fields)
            if not request.expect_response():
                return fields, b""
        elif key == m.ApiVersionsRequest.API_KEY:
            fields = self._versions() | {"error_code": errors.UnsupportedVersionError.errno}
            kind, version = m.ApiVersionsResponse, 0
        else:
            raise ValueError(f"version {version} of request {key} is not supported")
        return fields, framed(kind, version, correlation_id, fields)


def response_of(request_type: Any) -> Any:
    """Return the class of a request's response.

    kafka-python's own registry holds classes weakly, and loses one for good if two threads first ask for it at once.
    """
    return getattr(sys.modules[request_type.__module__], f"{kind_of(request_type)}Response")
