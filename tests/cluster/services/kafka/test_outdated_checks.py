"""A broker can be frozen between a check and its write. The write must not destroy what came in between."""

from types import SimpleNamespace as Request

import pytest
from kafka import errors
from raftdeck import GroupConsumer, Producer

from cluster.client.dlog.groups import Offset, Progress
from cluster.common.files.copies import ServiceFiles
from cluster.services.kafka.requests import Broker
from cluster.services.kafka.shortcuts import ServiceShortcuts
from cluster.services.kafka.topics import topic_id
from tests.support.dlog import launched
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(1)]


@pytest.fixture(scope="module")
def broker(module_home):
    with launched(module_home, 1, kafka=True, kafka_port=0) as (cluster, admin):
        yield Broker(admin, 1, cluster.spec, ServiceShortcuts(ServiceFiles(cluster.run_dir)))


def followed_by(check, meanwhile):
    def delayed(*arguments):
        found = check(*arguments)
        meanwhile()
        return found

    return delayed


def test_deleting_a_topic_by_its_id_spares_a_later_topic_of_that_name(broker, monkeypatch):
    admin, topics = broker.admin, broker.topics
    old = Request(name=None, topic_id=topic_id(admin.create("t")))
    replaced = followed_by(topics.with_id, lambda: (admin.remove("t"), admin.create("t")))
    monkeypatch.setattr(topics, "with_id", replaced)
    (answer,) = broker.topic_requests.delete(Request(topic_names=None, topics=[old]))["responses"]
    assert answer["error_code"] == errors.UnknownTopicIdError.errno
    assert topic_id(admin.log("t")) != old.topic_id


@pytest.mark.parametrize("name", ["DeleteGroups", "OffsetDelete", "OffsetCommit"])
def test_a_request_for_an_empty_group_spares_the_offsets_of_a_new_member(broker, monkeypatch, name):
    admin = broker.admin
    partition = admin.create(name).partitions[0].id
    admin.session.run(admin.groups.commit, Progress(name, None, {partition: Offset(0)}))
    with Producer(admin.endpoints, name) as producer:
        producer.send(b"x")
    part = Request(partition_index=0, committed_offset=0, committed_metadata="", committed_leader_epoch=-1)  # fmt: skip
    request = Request(
        groups_names=[name], group_id=name, topics=[Request(name=name, partitions=[part])],
        generation_id_or_member_epoch=-1, member_id="", group_instance_id=None,
    )  # fmt: skip

    def consume():
        with GroupConsumer(admin.endpoints, name, name) as member:
            until(lambda: member.poll(0.1))
            member.commit()

    monkeypatch.setattr(broker.groups, "natives", followed_by(broker.groups.natives, consume))
    if name == "DeleteGroups":
        (answer,) = broker.groups.delete(request)["results"]
    elif name == "OffsetDelete":
        answer = broker.commits.delete(request, 0)
    else:
        (answer,) = broker.commits.commit(request, 0)["topics"][0]["partitions"]
    assert [x.offset for x in admin.session.run(admin.groups.offsets, name).values()] == [1]
    assert answer["error_code"]


def test_a_transaction_gets_the_partition_of_a_replaced_topic(broker, monkeypatch):
    admin, topics, transactions = broker.admin, broker.topics, broker.transactions
    admin.create("replaced")
    topics.refresh()
    init = Request(
        transactional_id="id", transaction_timeout_ms=600_000, producer_id=-1, producer_epoch=-1,
        version=4,
    )  # fmt: skip
    holder, new = transactions.start(init, 0), []

    def replace_once():
        if not new:
            admin.remove("replaced")
            new.append(admin.create("replaced").partitions[0].id)

    monkeypatch.setattr(topics, "id_of", followed_by(topics.id_of, replace_once))
    fields = holder | {
        "transactional_id": "id",
        "topics": [Request(name="replaced", partitions=[0])],
    }
    request = Request(version=3, **{f"v3_and_below_{name}": x for name, x in fields.items()})
    transactions.add_partitions(request, 0)
    assert admin.session.run(admin.transactions.state, "id").partitions == tuple(new)
