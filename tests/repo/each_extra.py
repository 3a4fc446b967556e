"""Uses every locked extra. test_packaging.py runs a copy of this in the environment with the lowest versions."""

import asyncio
import json
import subprocess
import sys

import aetcd
import aiohttp
import click
import pytest
from kafka import KafkaConsumer, KafkaProducer
from raftdeck import Warehouse
from raftdeck.dashboard.cli.main import raftdeck as cli

COMMAND = [sys.executable, "-m", "raftdeck"]
VALUE = b"compressible " * 100


def command(*words):
    return subprocess.check_output([*COMMAND, *words], text=True)


def test_every_command_has_its_help():
    contexts = [click.Context(cli)]
    for context in contexts:
        assert "Usage" in context.get_help()
        if isinstance(group := context.command, click.Group):
            for name in group.list_commands(context):
                contexts.append(click.Context(group.get_command(context, name), context, name))


def test_etcd_answers_over_grpc_and_http(raftdeck):
    async def use(host, port):
        async with aetcd.Client(host, int(port)) as client:
            watch = await client.watch(b"colour")
            await client.put(b"colour", b"blue")
            assert (await anext(aiter(watch))).kv.value == b"blue"
        async with aiohttp.ClientSession(f"http://{host}:{port}") as session:
            answer = await session.post("/v3/kv/range", json={"key": "Y29sb3Vy"})
            assert (await answer.json())["kvs"][0]["value"] == "Ymx1ZQ=="
            assert "etcd_server_has_leader" in await (await session.get("/metrics")).text()

    with raftdeck.etcd(1) as cluster:
        asyncio.run(use(*cluster.etcd_endpoints()[1].split(":")))


def test_kafka_takes_every_codec(raftdeck):
    with raftdeck.kafka(1) as cluster:
        servers = {"bootstrap_servers": cluster.kafka_bootstrap()}
        for codec in ("lz4", "snappy", "zstd"):
            with KafkaProducer(compression_type=codec, **servers) as producer:
                producer.send("orders", VALUE).get()
        with KafkaConsumer("orders", group_id="g", auto_offset_reset="earliest", **servers) as got:
            assert [next(got).value for _ in range(3)] == [VALUE] * 3


@pytest.mark.parametrize(
    ("engine", "codec"),
    [("lmdb", "lz4"), ("rocksdb", "zstd"), ("rocksdb-blob", "none"), ("ledger", "none")],
)
def test_an_engine_and_a_codec_survive_a_kill(raftdeck, engine, codec):
    with raftdeck.cluster(1, engine=engine, compression=codec) as cluster, cluster.client() as kv:
        kv.put(b"key", VALUE)
        cluster.node.kill("n1")
        cluster.node.start("n1")
        cluster.wait_ready()
        assert kv.get(b"key").item.value == VALUE
        if engine == "ledger":
            assert "intact" in command("ledger", "verify")


def test_sql_search_and_schemas(raftdeck, tmp_path):
    schema = {"type": "record", "name": "Order", "fields": [{"name": "dish", "type": "string"}]}
    with raftdeck.cluster(1, archive=True) as cluster:
        command("dlog", "produce", "orders", '{"dish": "pizza"}', '{"dish": "soup"}')
        command("archive", "add", "orders", "--search")
        assert "pizza" in command("sql", "SELECT dish FROM orders MATCHING 'pizza'")
        with Warehouse(cluster) as warehouse:
            assert warehouse.frame("orders").collect().height == 2
        for name in ("first", "second"):
            (tmp_path / name).write_text(json.dumps(schema | {"doc": name}))
            command("dlog", "schema", "orders", tmp_path / name)


def test_metrics_and_the_web_server(raftdeck):
    async def visit(address):
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as session:
            assert (await session.get(address)).status == 200

    with raftdeck.cluster(1):
        assert "raftdeck_node_up" in command("metrics")
        with subprocess.Popen([*COMMAND, "serve", "--port", "0"], stdout=subprocess.PIPE) as server:
            try:
                asyncio.run(visit(server.stdout.readline().decode().strip()))
            finally:
                server.terminate()
