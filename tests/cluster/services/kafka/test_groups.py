"""Kafka's groups and transactions: static members, the requests of administrators, and deposed coordinators."""

import secrets

import confluent_kafka as confluent
import pytest
from kafka import errors
from kafka.protocol import admin as a
from kafka.protocol import consumer as c
from kafka.protocol import metadata as m
from kafka.protocol import producer as p
from raftdeck import GroupConsumer

from cluster.emulator.status import dlog
from dashboard.presenter.history import History
from dashboard.presenter.pages.dlog.page import dlog_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import Picture, Size, View
from tests.cluster.services.kafka.consumers import consumer_of, values_of
from tests.cluster.services.kafka.raw import Line
from tests.support.dlog import WAIT_S, launched, numbered, read, write

pytestmark = [pytest.mark.process, pytest.mark.long(1)]

LOADING = errors.CoordinatorLoadInProgressError.errno


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, dlog_groups=1, kafka=True, kafka_port=0, failover_ms=1_800) as both:
        yield both


@pytest.fixture
def name(admin):
    """Of a topic with three records, and also of a group and a transactional id."""
    log = admin.create(f"t-{secrets.token_hex(4)}")
    write(admin, numbered(0, 3), log.name)
    return log.name


@pytest.fixture
def coordinator(servers):
    """Connects to the coordinator of a name, as the brokers other than `avoid` see it."""
    lines = []

    def connect(name, avoid=None):
        avoided = avoid and f"127.0.0.1:{avoid.found.port}"
        lines.append(Line(next(x for x in servers.split(",") if x != avoided)))
        while True:
            found = lines[-1].ask(m.FindCoordinatorRequest, 1, key=name)
            if not found.error_code and (avoid is None or found.port != avoid.found.port):
                line = Line(f"127.0.0.1:{found.port}")
                if line.ask(m.FindCoordinatorRequest, 1, key=name).port == found.port:
                    line.found = found
                    lines.append(line)
                    return line
                line.close()

    yield connect
    for line in lines:
        line.close()


def offset_of(name, offset, **more):
    part = {"partition_index": 0, "committed_offset": offset, "committed_metadata": "", **more}
    return {"group_id": name, "topics": [{"name": name, "partitions": [part]}]}


def code_in(response):
    if hasattr(response, "results_by_topic_v3_and_below"):
        return (
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        )
    return (
        response.topics[0].partitions[0].error_code
        if hasattr(response, "topics")
        else response.error_code
    )


def insist(line, kind, version, **fields):
    while (code := code_in(line.ask(kind, version, **fields))) == LOADING:
        pass
    return code


def holder_at(line, name):
    got = line.ask(
        p.InitProducerIdRequest, 4, transactional_id=name, transaction_timeout_ms=600_000
    )
    return {
        "transactional_id": name,
        "producer_id": got.producer_id,
        "producer_epoch": got.producer_epoch,
    }


def test_a_static_member_restarts_without_a_rebalance_until_it_is_removed(
    servers, admin, name, coordinator
):
    def generation():
        return admin.session.run(admin.groups.generation, name)[0]

    for _ in range(2):
        with consumer_of(servers, name, **{"group.instance.id": "one"}) as consumer:
            consumer.subscribe([name])
            assert values_of(consumer, 3) == [0, 1, 2]
        assert generation() == 1
    line = coordinator(name)
    (group,) = line.ask(a.DescribeGroupsRequest, 5, groups=[name]).groups
    assert (group.group_state, [x.group_instance_id for x in group.members]) == ("Stable", ["one"])
    beat = {"group_id": name, "generation_id": 1, "member_id": "old", "group_instance_id": "one"}
    assert line.ask(c.HeartbeatRequest, 4, **beat).error_code == errors.FencedInstanceIdError.errno
    wanted = {"group_id": name, "topics": [{"name": name, "partitions": [{"partition_index": 0}]}]}
    subscribed = errors.GroupSubscribedToTopicError.errno
    assert code_in(line.ask(c.OffsetDeleteRequest, 0, **wanted)) == subscribed
    members = [{"member_id": "", "group_instance_id": x} for x in ("one", "two")]
    left = line.ask(c.LeaveGroupRequest, 5, group_id=name, members=members).members
    assert [x.error_code for x in left] == [0, errors.UnknownMemberIdError.errno]
    listed = line.ask(a.ListGroupsRequest, 5, states_filter=["empty"], types_filter=[]).groups
    assert (name, "consumer") in [(x.group_id, x.protocol_type) for x in listed]
    GroupConsumer(admin.endpoints, name, name).close()  # the group is free at once


def test_a_forced_rebalance_reaches_both_kinds_of_groups_and_the_page_shows_their_lag(
    shared, servers, admin, name
):
    run, groups = admin.session.run, admin.groups
    assert run(groups.force_rebalance, name) == 0
    with consumer_of(servers, name) as kafka, GroupConsumer(admin.endpoints, name, "own") as native:
        assigned = []
        kafka.subscribe([name], on_assign=lambda *_: assigned.append(1))
        assert values_of(kafka, 3) == [0, 1, 2]
        kafka.commit(offsets=[confluent.TopicPartition(name, 0, 1)], asynchronous=False)
        native.commit(native.poll(WAIT_S)[2:])
        assert [run(groups.force_rebalance, x) for x in (name, "own")] == [1, 1]
        assert (values_of(kafka, 2), len(assigned)) == ([1, 2], 2)
        assert [x.value for x in native.poll(WAIT_S)] == [b"2"]
        frame = shared[0].wait_for(
            lambda x: (
                {(name, 2, 2), ("own", 2, 1)}
                <= {(y.group.name, y.group.generation, y.offsets) for y in dlog.lags(x)}
            )
        )
    page = [plain(x) for x in dlog_page(Picture(frame, History()), View(), Size(80, 20))]
    assert len(page) == 20
    rows = [line[1:-1].split() for line in page]
    assert [name, "1", "Kafka", "2", "2", name] in rows
    assert ["own", "1", "native", "2", "1", name] in rows


def test_an_offset_keeps_its_epoch_and_metadata_until_it_is_deleted(name, coordinator):
    line = coordinator(name)

    def committed():
        topics = [{"name": name, "partition_indexes": [0]}]
        part = (
            line.ask(c.OffsetFetchRequest, 7, group_id=name, topics=topics).topics[0].partitions[0]
        )
        return part.committed_offset, part.committed_leader_epoch, part.metadata

    wanted = {"group_id": name, "topics": [{"name": name, "partitions": [{"partition_index": 0}]}]}
    assert (
        line.ask(c.OffsetDeleteRequest, 0, **wanted).error_code == errors.GroupIdNotFoundError.errno
    )
    assert line.ask(a.DescribeGroupsRequest, 0, groups=[name]).groups[0].group_state == "Dead"
    too_large, emoji = errors.OffsetMetadataTooLargeError.errno, "\N{SLICE OF PIZZA}"
    notes = {emoji * 2_048: 0, "m" * 4_096: 0, "m" * 4_097: too_large, emoji * 2_049: too_large}
    for note, code in notes.items():
        fields = offset_of(name, 2, committed_leader_epoch=7, committed_metadata=note)
        assert code_in(line.ask(c.OffsetCommitRequest, 8, **fields)) == code
    assert committed() == (2, 7, "m" * 4_096)
    assert code_in(line.ask(c.OffsetDeleteRequest, 0, **wanted)) == 0
    assert committed() == (-1, -1, "")
    hasty = {"session_timeout_ms": 5_999, "protocol_type": "consumer", "protocols": []}
    refused = line.ask(c.JoinGroupRequest, 9, group_id=name, member_id="", **hasty)
    assert refused.error_code == errors.InvalidSessionTimeoutError.errno


def test_an_administrator_sees_a_transaction_and_expires_it(servers, admin, name, coordinator):
    producer = confluent.Producer({"bootstrap.servers": servers, "transactional.id": name})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    for value in b"3", b"4":
        producer.produce(name, value)
    producer.flush(WAIT_S)
    line = coordinator(name)

    def described():
        asked = line.ask(a.DescribeTransactionsRequest, 0, transactional_ids=[name])
        return asked.transaction_states[0]

    state = described()
    assert [(x.topic, x.partitions) for x in state.topics] == [(name, [0])]
    filters = {"state_filters": ["Ongoing", "Odd"], "producer_id_filters": [state.producer_id]}
    listed = line.ask(a.ListTransactionsRequest, 1, **filters)
    assert [x.transactional_id for x in listed.transaction_states] == [name]
    assert listed.unknown_state_filters == ["Odd"]
    topics = [{"name": name, "partition_indexes": [0, 1]}]
    part, missing = line.ask(a.DescribeProducersRequest, 0, topics=topics).topics[0].partitions
    (own,) = (x for x in part.active_producers if x.producer_id == state.producer_id)
    assert (own.producer_epoch, own.last_sequence) == (state.producer_epoch, 1)
    assert own.current_txn_start_offset == 3
    assert missing.error_code == errors.UnknownTopicOrPartitionError.errno
    assert [admin.session.run(admin.transactions.expire, name) for _ in range(2)] == [[name], []]
    assert described().transaction_state == "CompleteAbort"
    with pytest.raises(confluent.KafkaException, match="fenced"):
        producer.commit_transaction(WAIT_S)
    assert read(admin, name) == [0, 1, 2]


@pytest.mark.parametrize(
    ("version", "error"), [(3, errors.InvalidTxnStateError), (4, errors.TransactionAbortableError)]
)
def test_offsets_do_not_begin_a_transaction(name, coordinator, version, error):
    line = coordinator(name)
    late = line.ask(
        p.TxnOffsetCommitRequest, version, **holder_at(line, name), **offset_of(name, 1)
    )
    assert code_in(late) == error.errno


def test_a_group_and_a_transactional_id_may_have_a_tab(admin, name, coordinator):
    line = coordinator(tabbed := f"{name}\t1")
    holder, offsets = holder_at(line, tabbed), offset_of(name, 2) | {"group_id": tabbed}
    assert insist(line, p.AddOffsetsToTxnRequest, 4, group_id=tabbed, **holder) == 0
    assert insist(line, p.TxnOffsetCommitRequest, 4, **holder, **offsets) == 0
    assert insist(line, p.EndTxnRequest, 4, committed=True, **holder) == 0
    assert [x.offset for x in admin.session.run(admin.groups.offsets, tabbed).values()] == [2]


def test_a_version_that_kafka_4_has_removed_ends_the_connection(name, coordinator):
    for kind, version, fields in (
        (p.ProduceRequest, 2, {"acks": 1, "topic_data": []}),
        (c.OffsetCommitRequest, 1, offset_of(name, 1)),
        (a.CreateTopicsRequest, 1, {"topics": []}),
        (a.DeleteTopicsRequest, 0, {"topic_names": []}),
        (a.DescribeConfigsRequest, 0, {"resources": []}),
    ):
        with pytest.raises(EOFError):
            coordinator(name).ask(kind, version, **fields)


def test_a_foreign_producer_id_is_fenced_and_an_empty_group_name_is_invalid(name, coordinator):
    line = coordinator(name)
    holder = holder_at(line, name)
    foreign = holder | {"producer_id": 7, "transaction_timeout_ms": 1_000}
    assert insist(line, p.InitProducerIdRequest, 5, **foreign) == errors.ProducerFencedError.errno
    assert (
        insist(line, p.AddOffsetsToTxnRequest, 4, group_id="", **holder)
        == errors.InvalidRequestError.errno
    )


@pytest.mark.parametrize("version", [8, 9])
def test_offset_fetch_answers_each_group_and_holds_back_pending_offsets(name, coordinator, version):
    line = coordinator(name)
    found = line.ask(m.FindCoordinatorRequest, 6, coordinator_keys=[*map(str, range(30))])
    foreign = next(x.key for x in found.coordinators if x.port != line.found.port)

    def fetched(topics, **more):
        groups = [{"group_id": x, "topics": topics} for x in (name, foreign)]
        own, other = line.ask(c.OffsetFetchRequest, version, groups=groups, **more).groups
        assert (own.group_id, own.error_code) == (name, 0)
        assert (other.error_code, other.topics) == (errors.NotCoordinatorError.errno, [])
        return [
            (x.committed_offset, x.error_code) for topic in own.topics for x in topic.partitions
        ]

    holder, named = holder_at(line, name), [{"name": name, "partition_indexes": [0]}]
    pending = [(-1, errors.UnstableOffsetCommitError.errno)]
    assert insist(line, p.AddOffsetsToTxnRequest, 4, group_id=name, **holder) == 0
    assert insist(line, p.TxnOffsetCommitRequest, 4, **holder, **offset_of(name, 2)) == 0
    assert [fetched(x, require_stable=True) for x in (named, None)] == [pending, []]
    assert insist(line, c.OffsetCommitRequest, 9, **offset_of(name, 1)) == 0
    assert (fetched(None), fetched(None, require_stable=True)) == ([(1, 0)], pending)
    assert insist(line, p.EndTxnRequest, 4, committed=True, **holder) == 0
    assert fetched(named, require_stable=True) == [(1, 0)]  # the plain commit came later


def test_a_caller_without_a_generation_commits_only_if_it_claims_no_membership(name, coordinator):
    line = coordinator(name)
    holder = holder_at(line, name)
    assert insist(line, p.AddOffsetsToTxnRequest, 3, group_id=name, **holder) == 0

    def commit(**caller):
        fields = holder | offset_of(name, 1) | caller
        return insist(line, p.TxnOffsetCommitRequest, 3, generation_id=-1, **fields)

    assert commit(member_id="old") == 0, "the group is empty"
    member = line.ask(
        c.JoinGroupRequest, 9, group_id=name, member_id="", group_instance_id="one",
        session_timeout_ms=60_000, rebalance_timeout_ms=60_000, protocol_type="consumer",
        protocols=[{"name": "range", "metadata": b""}],
    ).member_id  # fmt: skip
    assert commit(member_id="old") == errors.UnknownMemberIdError.errno
    assert commit(member_id="", group_instance_id="one") == errors.FencedInstanceIdError.errno
    assert commit(member_id=member) == errors.IllegalGenerationError.errno
    assert commit(member_id="") == 0, "before version 3, a request cannot name its member"


def test_requests_that_waited_at_a_frozen_coordinator_change_nothing_later(
    shared, admin, name, coordinator
):
    """The old connections stay open, so only the tenure tells that their requests are late."""
    old, other = coordinator(name), coordinator(name)
    holder = holder_at(old, name)
    assert insist(old, p.AddOffsetsToTxnRequest, 3, group_id=name, **holder) == 0
    assert insist(other, c.OffsetCommitRequest, 8, **offset_of(name, 0)) == 0
    shared[0].node.pause(victim := f"n{old.found.node_id}")
    for _ in range(3):
        old.send(p.EndTxnRequest, 3, committed=True, **holder)
        other.send(c.OffsetCommitRequest, 8, **offset_of(name, 1))
    new = coordinator(name, avoid=old)
    assert insist(new, p.EndTxnRequest, 3, committed=True, **holder) == 0
    assert insist(new, p.AddOffsetsToTxnRequest, 3, group_id=name, **holder) == 0
    assert insist(new, c.OffsetCommitRequest, 8, **offset_of(name, 2)) == 0
    shared[0].node.resume(victim)
    assert 0 not in [code_in(line.receive()) for line in 3 * (old, other)]
    assert admin.session.run(admin.transactions.state, name).phase == "open"
    assert [x.offset for x in admin.session.run(admin.groups.offsets, name).values()] == [2]
    assert insist(new, p.EndTxnRequest, 3, committed=False, **holder) == 0
    assert admin.session.run(admin.transactions.state, name).outcome == "abort"


def test_a_coordinator_that_has_not_noticed_its_successor_writes_nothing(admin, name, coordinator):
    line = coordinator(name)
    holder = holder_at(line, name)
    assert insist(line, p.AddOffsetsToTxnRequest, 3, group_id=name, **holder) == 0
    assert insist(line, c.OffsetCommitRequest, 8, **offset_of(name, 0)) == 0
    for kind in "groups", "transactions":
        admin.map.put(f"/dlog/tenures/{kind}/{name}".encode(), b"9")
    line.send(p.EndTxnRequest, 3, committed=True, **holder)
    line.send(c.OffsetCommitRequest, 8, **offset_of(name, 1))
    line.send(p.EndTxnRequest, 3, committed=True, **holder)
    line.send(c.OffsetCommitRequest, 8, **offset_of(name, 1))
    moved = errors.NotCoordinatorError.errno
    assert [code_in(line.receive()) for _ in range(4)] == [moved, moved, LOADING, LOADING]
    assert admin.session.run(admin.transactions.state, name).phase == "open"
