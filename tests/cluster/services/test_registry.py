"""The schema registry, with confluent-kafka's own client and serializers."""

import http.client
import json
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from decimal import Decimal

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.dlog.admin import Admin
from cluster.services.common.listening import probe
from cluster.services.registry.api import RestError, answer
from cluster.services.registry.server import BODY_BYTES_MAX, CONNECTIONS_MAX
from cluster.services.schemas import subjects
from tests.support.commands import call_raftdeck
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(1)]

JSON = {"Content-Type": "application/json"}


def record(*fields):
    return Schema(json.dumps({"type": "record", "name": "Order", "fields": fields}))


DISH, COUNT = {"name": "dish", "type": "string"}, {"name": "count", "type": "int"}
FIRST, OPTIONAL = record(DISH), record(DISH, COUNT | {"default": 1})
REQUIRED = record(DISH, COUNT)


@pytest.fixture(scope="module")
def cluster(module_home):
    settings = {"kafka": True, "kafka_port": 0, "registry": True, "registry_port": 0}
    with LocalCluster.launch(ClusterSpec("deck", module_home / "deck", **settings)) as running:
        running.wait_ready(120)
        yield running


@pytest.fixture
def url(cluster):
    return cluster.registry_url()


@pytest.fixture
def client(url):
    with SchemaRegistryClient({"url": url}) as opened:
        yield opened


def code_of(call, *arguments, **keywords):
    with pytest.raises(SchemaRegistryError) as caught:
        call(*arguments, **keywords)
    assert str(caught.value.error_code).startswith(str(caught.value.http_status_code))
    return caught.value.error_code


def ask(url, method, path, body=None, headers=JSON):
    """Return the answer without a client's cache, or only its `error_code`."""
    address = url.removeprefix("http://")
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        document = json.loads(response.read())
    return document if response.status == 200 else document["error_code"]


@pytest.mark.long(3, core=True)
def test_a_schema_is_found_by_id_version_and_text(url, client):
    first, second = (client.register_schema("found", each) for each in (FIRST, OPTIONAL))
    client.clear_caches()
    assert json.loads(client.get_schema(first).schema_str) == json.loads(FIRST.schema_str)
    assert client.get_versions("found") == [1, 2]
    assert client.get_latest_version("found").schema_id == second != first
    assert client.get_version("found", 1).schema_id == first
    respelled = Schema(json.dumps(json.loads(OPTIONAL.schema_str), indent=2, sort_keys=True))
    assert client.lookup_schema("found", respelled).version == 2
    assert client.register_schema("found", respelled) == second
    assert client.register_schema("found é too", FIRST) == first
    assert {"found", "found é too"} <= {*client.get_subjects_by_schema_id(first)}
    assert client.get_subjects(subject_prefix="found", offset=1, limit=1) == ["found é too"]
    assert ask(url, "GET", "/subjects/found/versions/1/schema") == json.loads(FIRST.schema_str)
    assert code_of(client.get_schema, 999_999) == 40403
    assert code_of(client.get_versions, "nobody") == 40401
    assert code_of(client.get_version, "found", 3) == 40402
    assert code_of(client.get_version, "found", 0) == 42202
    assert code_of(client.lookup_schema, "found", REQUIRED) == 40403


def test_a_named_decimal_can_be_used_twice(url, client):
    money = {"type": "fixed", "name": "Money", "size": 8, "logicalType": "decimal", "precision": 9}
    schema = record({"name": "net", "type": money}, {"name": "tax", "type": "Money"})
    bill = {"net": Decimal(10), "tax": Decimal(2)}
    context = SerializationContext("bills", MessageField.VALUE)
    encoded = AvroSerializer(client, schema.schema_str)(bill, context)
    with SchemaRegistryClient({"url": url}) as other:
        assert AvroDeserializer(other)(encoded, context) == bill
        respelled = Schema(json.dumps(json.loads(schema.schema_str), indent=2, sort_keys=True))
        assert other.lookup_schema("bills-value", respelled).version == 1


def test_the_level_decides_which_versions_a_schema_must_fit(client):
    client.register_schema("level", FIRST)
    assert not client.test_compatibility("level", REQUIRED)
    assert code_of(client.register_schema, "level", REQUIRED) == 409
    client.register_schema("level", OPTIONAL)
    assert client.test_compatibility_all_versions("level", REQUIRED)
    assert not client.test_compatibility("level", REQUIRED, 1)
    assert code_of(client.get_compatibility, "level") == 40408
    client.set_compatibility(level="BACKWARD_TRANSITIVE")
    assert code_of(client.register_schema, "level", REQUIRED) == 409
    client.set_compatibility("level", "FORWARD")
    assert client.get_compatibility("level") == "FORWARD"
    assert code_of(client.register_schema, "level", record()) == 409
    client.register_schema("level", REQUIRED)
    assert client.delete_config().compatibility_level == "BACKWARD_TRANSITIVE"
    assert client.get_compatibility() == "BACKWARD"
    assert code_of(client.set_compatibility, "level", "SIDEWAYS") == 42203


def test_a_deleted_schema_keeps_its_id_until_it_is_deleted_permanently(url, client):
    one, two = (client.register_schema("gone", Schema(x)) for x in ('"float"', '"double"'))
    assert code_of(client.delete_version, "gone", 1, permanent=True) == 40407
    assert client.delete_version("gone", 1) == 1
    assert code_of(client.delete_version, "gone", 1) == 40406
    assert client.get_versions("gone") == [2]
    assert client.get_versions("gone", deleted=True) == [1, 2]
    assert ask(url, "GET", f"/schemas/ids/{one}") == {"schema": '"float"'}
    client.delete_version("gone", 1, permanent=True)
    assert ask(url, "GET", f"/schemas/ids/{one}") == 40403
    assert ask(url, "DELETE", "/subjects/gone?permanent=true") == 40405
    assert client.delete_subject("gone") == [2]
    assert code_of(client.delete_subject, "gone") == 40404
    assert "gone" not in client.get_subjects()
    client.clear_caches()
    again = client.register_schema_full_response("gone", Schema('"double"'))
    assert (again.schema_id, again.version) == (two, 3)
    client.delete_subject("gone")
    assert client.delete_subject("gone", permanent=True) == [2, 3]
    assert ask(url, "GET", f"/schemas/ids/{two}") == 40403
    assert client.register_schema_full_response("gone", Schema('"bytes"')).version == 1


def test_of_schemas_that_exclude_each_other_only_one_is_registered(url):
    def register(kind):
        body = json.dumps({"schema": record({"name": "x", "type": kind}).schema_str})
        return ask(url, "POST", "/subjects/race/versions", body)

    with ThreadPoolExecutor() as threads:
        answers = list(threads.map(register, ("int", "string", "boolean", "null")))
    assert answers.count(409) == 3


def test_a_change_that_rests_on_an_older_registry_is_not_applied(cluster):
    with Admin(cluster.endpoints(), 120) as admin:
        before = subjects.Registry(admin.map)
        subjects.update(admin.map, lambda now: now.with_rule("late", subjects.Rule("full")))
        assert not before.commit(before.adding("late", '"int"'))
        assert subjects.versions(admin.map, "late") == []


def test_what_is_not_supported_is_refused_by_name(client):
    referring = Schema('"int"', references=[SchemaReference("a", "b", 1)])
    for name, call in {
        "PROTOBUF": lambda: client.register_schema("no", Schema("message A {}", "PROTOBUF")),
        "references": lambda: client.register_schema("no", referring),
        "not an Avro schema": lambda: client.register_schema("no", Schema("{")),
        "contexts": lambda: client.register_schema(":.dev:no", FIRST),
        "without '/'": lambda: client.register_schema("a/b", FIRST),
        "READONLY": lambda: client.update_global_mode("READONLY"),
        "guids": lambda: client.get_schema_by_guid("0"),
    }.items():
        with pytest.raises(SchemaRegistryError, match=name) as caught:
            call()
        assert caught.value.http_status_code == 422


def test_the_port_refuses_strange_hosts_and_bodies(url):
    path, body = "/subjects/no/versions", json.dumps({"schema": '"int"'})
    assert ask(url, "POST", path, body, JSON | {"Host": "example.com"}) == 403
    assert ask(url, "POST", path, body, {"Content-Type": "text/plain"}) == 415
    assert ask(url, "POST", path, body + " " * BODY_BYTES_MAX) == 413
    for malformed in (b"", b"[]", b'{"schema": "\xff"}', b'{"a":' + b"[" * 100_000):
        assert ask(url, "POST", path, malformed) == 400
    assert ask(url, "PUT", "/subjects") == 405
    assert ask(url, "GET", "/subjects/no/versions") == 40401


def test_a_prefix_may_name_all_contexts_or_the_default_one(url, client):
    client.register_schema("wild", FIRST)
    assert ask(url, "GET", "/subjects?subjectPrefix=:*:") == ask(url, "GET", "/subjects")
    assert ask(url, "GET", "/subjects?subjectPrefix=:.:wil") == ["wild"]
    assert [x["subject"] for x in ask(url, "GET", "/schemas?subjectPrefix=:*:wil")] == ["wild"]


def test_a_name_that_java_refuses_is_taken_only_by_a_subject_that_has_it(cluster, client):
    old = record({"type": "int", "name": "order-id"})
    with Admin(cluster.endpoints(), 120) as admin:
        subjects.update(admin.map, lambda registry: registry.adding("dashed", old.schema_str))
    assert client.register_schema("dashed", old) == client.get_latest_version("dashed").schema_id
    assert client.test_compatibility("dashed", old)
    assert code_of(client.register_schema, "other", old) == 42201
    assert code_of(client.test_compatibility, "other", old) == 42201


def test_connections_that_never_finish_a_request_keep_no_client_out(cluster, url):
    host, port = url.removeprefix("http://").split(":")
    with ExitStack() as stack:
        for _ in range(CONNECTIONS_MAX + 8):
            slow = stack.enter_context(socket.create_connection((host, int(port))))
            slow.sendall(b"POST /subjects/slow/versions HTTP/1.1\r\nContent-Length: 99\r\n\r\n{")
        assert ask(url, "GET", "/schemas/types") == ["AVRO"]
    until(lambda: probe(cluster, "registry").answers)


def test_the_keys_of_an_earlier_release_keep_their_ids(cluster, client):
    with Admin(cluster.endpoints(), 120) as admin:
        keys = (b"/dlog/schemas/old/00000001", b"/dlog/schemas/older/00000001")
        ids = [admin.map.put(key, b'"long"').revision for key in keys]
    assert [client.get_version(name, 1).schema_id for name in ("old", "older")] == ids
    assert [client.get_schema(number).schema_str for number in ids] == ['"long"'] * 2


def test_produce_takes_only_a_registered_id(cluster, client):
    refused = call_raftdeck("dlog", "produce", "marked", "x", "--schema", "999999")
    assert refused.returncode
    assert "no schema has the id 999999" in refused.stderr
    number = client.register_schema("marked", FIRST)
    done = call_raftdeck("dlog", "produce", "marked", "x", "--schema", str(number))
    assert done.returncode == 0
    assert "created marked" in done.stderr


def test_the_serializers_work_with_their_defaults_while_nodes_die(cluster, client):
    context = SerializationContext("orders", MessageField.VALUE)
    settings = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 0}
    producer = Producer(settings | {"enable.idempotence": True})
    producer.produce("orders", AvroSerializer(client, FIRST)({"dish": "soup"}, context))
    assert producer.flush(120) == 0
    (node,) = cluster.node.kill("leader").nodes
    value = AvroSerializer(client, OPTIONAL)({"dish": "tea", "count": 2}, context)
    producer.produce("orders", value)
    assert producer.flush(120) == 0
    assert struct.unpack(">bI", value[:5]) == (0, client.get_version("orders-value", 2).schema_id)
    client.clear_caches()
    read = AvroDeserializer(client, OPTIONAL)
    with closing(Consumer(settings | {"group.id": "g", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        orders = [read(message.value(), context) for message in consumer.consume(2, 120)]
    assert orders == [{"dish": "soup", "count": 1}, {"dish": "tea", "count": 2}]
    cluster.node.start(f"n{node}")
    cluster.wait_ready(120)


def test_without_a_quorum_a_request_times_out_with_confluents_code(cluster):
    cluster.node.kill("n1,n2")
    with Admin(cluster.endpoints(), 1) as admin, pytest.raises(RestError) as caught:
        answer(admin.map, "GET", "/subjects", b"")
    assert (caught.value.status, caught.value.code) == (500, 50002)
    cluster.node.start("n1,n2")
    cluster.wait_ready(120)
