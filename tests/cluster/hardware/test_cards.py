"""Cards and regions on real processes. Times are only lower bounds, except in the comparison with the kernel."""

import base64
import http.client
import json
import os
import socket
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from unittest.mock import patch

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.group_consumer import GroupConsumer
from cluster.client.dlog.producer import Producer
from cluster.client.store import Store
from cluster.common.exits import UsageError
from tests.cluster.hardware import tbf
from tests.support.hand import PATIENT
from tests.support.packets import inside, needs_packets
from tests.support.pinned import etcd_on_path
from tests.support.puppets import running
from tests.support.refusals import need_namespaces
from tests.support.servers import ask, servers, toy_recipe
from tests.support.suites import sized
from tests.support.waiting import until

pytestmark = pytest.mark.process
WAIT_S = 60
FAR = {"regions": "a,b,c", "round_trips": "200ms"}


@contextmanager
def at_least(seconds):
    began = time.monotonic()
    yield
    assert time.monotonic() - began >= seconds


@contextmanager
def own(home, **settings):
    with LocalCluster.launch(
        ClusterSpec("net", home / "data", 3, **PATIENT, **settings)
    ) as cluster:
        yield cluster, cluster.wait_for("healthy=all,caughtup=all", WAIT_S).leader()
    assert not cluster.run_dir.exists()


@pytest.mark.long(10)
@pytest.mark.parametrize(("nic", "seconds"), [("out:200kB/s", 3), ("in:100kB/s", 6)])
def test_a_large_put_crosses_each_card_once_and_causes_no_election(home, nic, seconds):
    with own(home, nic=nic) as (cluster, leader), cluster.client() as client:
        client.put(b"key", b"", WAIT_S)
        term = cluster.frame().node(leader).group(0).term
        cluster.node.heal()
        with at_least(seconds):
            client.put(b"key", os.urandom(300_000), WAIT_S)
        frame = cluster.wait_for("caughtup=all", WAIT_S)
        assert [round(x.snapshot.hardware.received.bytes / 300_000) for x in frame.nodes] == [1] * 3
        assert round(frame.node(leader).snapshot.hardware.sent.bytes / 300_000) == 2
        assert frame.node(leader).group(0).term == term


@pytest.mark.long(10, core=True)
def test_a_large_answer_passes_the_card_once(home, monkeypatch):
    monkeypatch.setenv("RAFTDECK_REGION", "unused")
    with own(home) as (cluster, leader), cluster.client() as client:
        client.put(b"key", value := os.urandom(600_000), WAIT_S)
        cluster.wait_for("caughtup=all", WAIT_S)
        cluster.tune(nic="200kB/s")
        assert client.get(b"key", WAIT_S).item.value == value
        client.put(b"key", b"", WAIT_S)  # its answer comes behind any copy
        assert round(cluster.frame().node(leader).snapshot.hardware.sent.bytes / len(value)) == 1


@pytest.mark.long(3, core=True)
def test_removing_a_card_releases_what_waits_for_it(home):
    with own(home) as (cluster, leader), cluster.client() as client:
        cluster.tune(nic="out:10kB/s")
        put = client.put_nowait(b"key", os.urandom(900_000), WAIT_S)
        until(lambda: any(x.crossing for x in cluster.frame().node(leader).snapshot.links), WAIT_S)
        cluster.tune(nic="none")
        put.result()


@pytest.mark.long(10, core=True)
def test_a_client_pays_the_distance_from_its_own_region(home, monkeypatch):
    trips = "200ms,moon:a=600ms,moon:b=600ms,moon:c=600ms"
    with own(home, regions="a:1,b:1,c:1,moon:0", round_trips=trips) as (cluster, _):
        with cluster.client(region="moon") as client:
            client.put(b"key", b"", WAIT_S)
            last = cluster.wait_for("caughtup=all", WAIT_S).node(1).group(0).last
            with at_least(0.8):
                client.put(b"key", b"", WAIT_S)
            assert cluster.wait_for("caughtup=all", WAIT_S).node(1).group(0).last == last + 1
        with pytest.raises(ValueError, match="no region 'mars'; choose from: a, b, c, moon"):
            cluster.client(region="mars")
        monkeypatch.setenv("RAFTDECK_REGION", "mars")
        with pytest.raises(UsageError, match="RAFTDECK_REGION"):
            cluster.client()


@pytest.mark.long(10)
def test_a_client_of_a_port_pays_its_distance_and_the_relay(home):
    with own(home, etcd=True, etcd_port=0) as (cluster, leader):
        cluster.tune(client_region="d", **FAR)
        address = cluster.etcd_endpoints()[leader % 3 + 1]
        with closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as link:
            tbf.put_to_etcd(link, b"")
            with at_least(0.6):
                tbf.put_to_etcd(link, b"")


@pytest.mark.long(30)
def test_a_record_that_takes_longer_than_every_timeout_is_written_and_read(home):
    value = os.urandom(400_000)
    with own(home, nic="150kB/s", **FAR) as (cluster, _):
        with Admin(cluster.endpoints(), WAIT_S) as admin:
            admin.create("orders")
        with Producer(cluster.endpoints(), "orders", timeout=WAIT_S) as producer, at_least(5):
            producer.send(value).result()
        with Consumer(cluster.endpoints(), "orders", follow=False) as consumer:
            assert [record.value for record in consumer] == [value]
        assert all(
            x.snapshot.hardware.received.bytes < 2 * len(value) for x in cluster.frame().nodes
        )


@pytest.mark.long(3, core=True)
def test_a_program_gets_cards_and_regions_while_it_runs(tmp_path):
    with running(tmp_path, 2) as (cluster, client):
        cluster.tune(nic="100kB/s", regions="a,b", round_trips="200ms")
        with at_least(0.6):
            request = {
                "type": "ask",
                "dest": "n0",
                "body": {"type": "echo", "ballast": "x" * 20_000},
            }
            assert client.call(1, request, timeout_s=WAIT_S)["answer"]["by"] == "n0"
        until(lambda: cluster.frame().node(2).snapshot.hardware.received.bytes > 20_000)


@pytest.mark.long(3)
def test_a_proxy_follows_the_hardware_and_counts(home):
    with servers(home, toy_recipe(home)) as cluster:
        cluster.tune(nic="100kB/s", **FAR)
        with at_least(0.5):
            ask(cluster.server_endpoints()[2], "role" + " " * 30_000)
        until(
            lambda: (x := cluster.frame().node(2).snapshot.hardware) and x.received.bytes > 30_000
        )
        cluster.tune(nic="none", regions="none", round_trips="none")
        until(lambda: cluster.frame().node(2).snapshot.hardware is None)


@needs_packets
@pytest.mark.long(3)
def test_on_packets_two_peers_share_the_card_of_their_sender(home):
    (recipe := home / "idle.toml").write_text(
        'network = "packets"\n[[run]]\ncommand = "sleep 3600"\n'
    )
    with servers(home, recipe, nic="20kB/s", **FAR) as cluster, inside(cluster) as net:
        pairs = [net.pair(1, node) for node in (2, 3)]
        assert b"bbr" not in pairs[0][0].getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
        with at_least(1.1):
            for sender, _ in pairs:
                sender.sendall(bytes(10_000))
            for _, receiver in pairs:
                with receiver.makefile("rb") as stream:
                    assert stream.read(10_000) == bytes(10_000)


@needs_packets
@pytest.mark.long(30)
@pytest.mark.alone
@pytest.mark.needs("ip")
@pytest.mark.parametrize("part", ["own", "etcd"])
def test_the_card_agrees_with_the_kernels_tbf(part):
    need_namespaces(*tbf.NAMESPACE, *f"tc qdisc add dev lo root {tbf.tbf(10**6)}".split())
    with etcd_on_path():
        words = [sys.executable, "-m", tbf.__name__, part, *sized(["--first"], [])]
        subprocess.run(words, check=True, timeout=600)


@pytest.mark.long(10)
def test_an_etcd_port_waits_for_a_value_that_is_seven_seconds_in_the_card(home):
    with own(home, etcd=True, etcd_port=0) as (cluster, leader), cluster.client() as client:
        client.put(b"key", value := os.urandom(700_000), WAIT_S)
        cluster.wait_for("caughtup=all", WAIT_S)
        cluster.tune(nic="100kB/s")
        address = cluster.etcd_endpoints()[leader % 3 + 1]
        with closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as link:
            link.request("POST", "/v3/kv/range", '{"key": "a2V5"}')
            assert base64.b64decode(json.load(link.getresponse())["kvs"][0]["value"]) == value


@pytest.mark.long(30)
def test_a_kafka_port_waits_for_commits_that_take_seconds(home):
    with own(home, kafka=True, kafka_port=0) as (cluster, _):
        cluster.tune(regions="a,b,c", round_trips="2s")
        admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap()})
        admin.create_topics([NewTopic("orders", 1)])["orders"].result(2 * WAIT_S)


@pytest.mark.long(3)
def test_the_session_of_a_groups_member_outlasts_the_slowest_renewal(home):
    with own(home) as (cluster, _), Admin(cluster.endpoints(), WAIT_S) as admin:
        admin.create("orders")
        cluster.tune(regions="a:3,moon:0", round_trips="a:moon=2s")
        with (
            patch.object(Store, "lease", autospec=True, side_effect=Store.lease) as lease,
            GroupConsumer(cluster.endpoints(), "orders", "all") as member,
        ):
            member.poll(0)
        assert lease.call_args.args[1] * 2 / 3 > 2 * 2  # a renewal has two round trips
