"""Clients that talk to one node alone: their requests go through that node and its links, or fail."""

import time

import pytest
from raftdeck import Admin, Client, ClusterSpec, Consumer, LocalCluster, Producer

from cluster.client.types import ClientConfig, ClientError, IndefiniteError
from node.dlog.messages import Failed, Locate
from node.dlog.refusals import Problem
from node.kv.commands import request
from node.kv.model import Grant, TimeToLive, result_of
from node.limits import VALUE_BYTES_MAX
from tests.support.hand import PATIENT
from wal.common.quantities import SECOND

pytestmark = [pytest.mark.process, pytest.mark.long(1)]
WAIT_S = 30
NEVER_RETRIES = ClientConfig(request_timeout_ns=99 * SECOND, request_timeout_ns_max=99 * SECOND)


@pytest.fixture(scope="module")
def shared(module_home):
    """The tests need n1 as the leader, and n2 as a follower."""
    spec = ClusterSpec("via", module_home / "data", 3, dlog_groups=1, preferred_leader=1, **PATIENT)
    with LocalCluster.launch(spec) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.wait_for(lambda frame: len(frame.healthy()) == 3, WAIT_S)
    if shared.frame().leader() != 1:  # the preferred node takes over only when the group is idle
        shared.node.lead("n1")
    yield shared
    shared.net.heal()
    shared.disk.heal()


@pytest.fixture
def client(cluster):
    with Client(cluster.endpoints().through(2), WAIT_S) as client:
        client.put(b"first", b"")
        yield client


def create_on_n1(cluster, admin, name):
    """Another node may lead a new log at first, and hand it over a moment later."""
    log = admin.create(name)
    cluster.wait_for(lambda _: admin.describe(name)[0].now.sequencer == 1, WAIT_S)
    return log


def test_via_must_be_a_node(cluster):
    with pytest.raises(ValueError, match="no node 4; nodes are 1, 2, 3"):
        cluster.endpoints().through(4)


def test_the_node_has_applied_a_write_when_it_acknowledges_it(client):
    for _ in range(50):
        assert client.put(b"own", b"").revision == client.get(b"own", node=2).revision


def test_the_largest_values_pass_in_both_directions(client):
    value = bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    client.put(b"large", value)
    assert client.get(b"large").item.value == value
    assert client.cas(b"large", value, value[8192:]).code == 0


@pytest.mark.parametrize(
    ("fault", "options", "is_applied"),
    [
        ("isolate", {}, False),
        ("mute", {}, False),
        ("cut", {"messages": "Relay"}, False),
        ("corrupt", {"messages": "Relay", "odds": 100}, False),
        ("deaf", {"messages": "RelayReply"}, True),
        ("deaf", {"messages": "Append"}, True),
    ],
)
def test_a_fault_of_its_links_strikes_the_clients_of_a_node(
    cluster, client, fault, options, is_applied
):
    key = f"{fault} {options}".encode()
    getattr(cluster.net, fault)("n2", **options)
    with pytest.raises(IndefiniteError):
        client.put(key, b"", timeout=1)
    with Client(cluster.endpoints().through(3), WAIT_S) as other:
        assert (other.get(key).item is not None) == is_applied
    cluster.net.heal()
    assert client.put(b"healed", b"").code == 0


def test_a_node_whose_disk_hangs_acknowledges_nothing(cluster, client):
    cluster.disk.stall("n2")
    with pytest.raises(ClientError):
        client.put(b"stalled", b"", timeout=1)
    cluster.disk.heal()
    assert client.put(b"healed", b"").code == 0


def test_a_delayed_link_is_felt(cluster, client):
    cluster.net.delay("n2", by=0.2, messages="Relay")
    start = time.monotonic()
    client.put(b"late", b"")
    assert time.monotonic() - start >= 0.2


def test_a_log_is_written_and_read_through_a_node_whose_links_duplicate(cluster):
    endpoints = cluster.endpoints().through(2)
    values = [b"%d" % number for number in range(20)]
    with Admin(endpoints, WAIT_S) as admin:
        create_on_n1(cluster, admin, "relayed")
        cluster.net.duplicate("all", odds=100)
        with Producer(endpoints, "relayed", idempotent=False) as producer:
            for value in values:
                producer.send(value).result()
        with Consumer(endpoints, "relayed", follow=False) as consumer:
            assert [entry.value for entry in consumer] == values


def test_both_clients_learn_without_a_timeout_that_the_target_has_died(cluster):
    endpoints = cluster.endpoints().through(2)
    with (
        Client(endpoints, WAIT_S, NEVER_RETRIES) as client,
        Admin(endpoints, WAIT_S) as admin,
    ):
        client.put(b"before", b"")
        locate = Locate(create_on_n1(cluster, admin, "parked").partitions[0].id, 0, 10_000)

        async def ask():
            return await admin.session.router.loop.ask(1, locate, 99 * SECOND)

        parked = admin.session.submit(ask)
        cluster.net.cut("n2", messages="Relay")
        pending = client.put_nowait(b"pending", b"")
        cluster.net.heal()
        cluster.node.kill("n1")
        try:
            assert pending.result().code == 0
            assert parked.result(WAIT_S) == Failed(Problem.SILENT)
            assert admin.session.submit(ask).result(WAIT_S) == Failed(Problem.UNREACHABLE)
        finally:
            cluster.node.start("n1")


def test_a_new_leader_renews_a_lease(cluster, client):
    def do(write):
        return result_of(client.submit(request(write)).result())

    lease = do(Grant(60)).lease
    cluster.wait_for(lambda _: do(TimeToLive(lease)).left_s < 56, WAIT_S)
    start = time.monotonic()
    cluster.node.restart("n1")
    left_s = do(TimeToLive(lease)).left_s  # rounded down
    assert left_s + 1 >= 60 - (time.monotonic() - start)
