"""Requests through the ports of etcd, Kafka, Flight and the registry. One may fail during an election, so most retry."""

import base64
import http.client
import json
from contextlib import closing

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from tests.cluster.walk.desk import TIMEOUT_S

LOAD_PREFIX = b"/raftdeck/load/"
ALL_KEYS = json.dumps(dict.fromkeys(("key", "range_end"), base64.b64encode(b"\0").decode()))


def etcd_on_all_keys(desk, method):
    def post():
        address = desk.cluster.api_endpoints("etcd", TIMEOUT_S)[desk.present[0]]
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as link:
            link.request("POST", f"/v3/kv/{method}", ALL_KEYS)
            reply = link.getresponse()
            if reply.status != http.HTTPStatus.OK:
                raise http.client.HTTPException(reply.read())
            return json.loads(reply.read())

    return desk.retry(f"etcd's {method}", post, (OSError, http.client.HTTPException))


def etcd_keys(desk):
    items = etcd_on_all_keys(desk, "range").get("kvs", [])
    found = {base64.b64decode(x["key"]): base64.b64decode(x.get("value", "")) for x in items}
    return {key: value for key, value in found.items() if not key.startswith(LOAD_PREFIX)}


def registry(desk, method, path, body=None):
    def ask():
        address = desk.cluster.registry_url().removeprefix("http://")
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as link:
            headers = {"Content-Type": "application/json"}
            link.request(method, path, body and json.dumps(body), headers)
            reply = link.getresponse()
            if reply.status >= http.HTTPStatus.INTERNAL_SERVER_ERROR:
                raise http.client.HTTPException(reply.read())
            assert reply.status == http.HTTPStatus.OK, f"{method} {path}: {reply.read()}"
            return json.loads(reply.read())

    return desk.retry(f"the registry's {path}", ask, (OSError, http.client.HTTPException))


def flight_table(desk, ticket):
    from pyarrow import flight  # slow to import, and most walks have no SQL

    options = flight.FlightCallOptions(timeout=TIMEOUT_S)
    with flight.connect(desk.cluster.flight_url()) as client:
        return client.do_get(flight.Ticket(json.dumps(ticket)), options).read_all()


def set_kafka_retention(desk, log):
    configs = {"retention.ms": 1000 * log.retain_s, "retention.bytes": log.retain_bytes}
    entries = [
        ConfigEntry(name, str(value or -1), incremental_operation=AlterConfigOpType.SET)
        for name, value in configs.items()
    ]
    topic = ConfigResource("topic", log.name, incremental_configs=entries)
    brokers = ",".join(desk.cluster.api_endpoints("kafka", TIMEOUT_S).values())
    admin = AdminClient({"bootstrap.servers": brokers, "log_level": 0})
    desk.retry(
        "IncrementalAlterConfigs",
        lambda: admin.incremental_alter_configs([topic])[topic].result(TIMEOUT_S),
        KafkaException,
    )
