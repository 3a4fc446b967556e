"""Users and tokens on running clusters: on all ports, under faults, and after a restart or a restore."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import aetcd
import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.services.backup.archive import Backup
from cluster.services.backup.restore import new_cluster, restore_cluster
from cluster.services.backup.save import save
from cluster.testing.fixture import Deck
from cluster.testing.kinds.built_in.pool import ClusterPool
from node.config import ENGINES
from tests.cluster.services.etcd.auth.caller import WAIT_S, Caller
from tests.support.waiting import until

pytestmark = pytest.mark.process

NO_TOKEN = "INVALID_ARGUMENT: etcdserver: user name is empty"
EXPIRED = "UNAUTHENTICATED: etcdserver: invalid auth token"
DENIED = "PERMISSION_DENIED: etcdserver: permission denied"


def spec_in(home, nodes, **settings):
    return ClusterSpec("users", home / "data", nodes, etcd=True, etcd_port=0, **settings)


@contextlib.contextmanager
def running(spec):
    with LocalCluster.launch(spec) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_ready(WAIT_S)
        yield cluster, *(stack.enter_context(Caller(x)) for x in cluster.etcd_endpoints().values())


@pytest.mark.long(3)
def test_a_watch_outlives_its_token_but_cannot_be_created_again(home):
    """etcd #11954 and traefik #11941 connect again with the old token. jetcd #1192 keeps its stream."""
    watch = {"create_request": {"key": b"k"}}
    with running(spec_in(home, 1)) as (cluster, call):
        token = call.enable()
        with call.stream("Watch", token) as (send, responses):
            send(**watch)
            assert not next(responses).canceled
            cluster.client.expire_token("all")
            assert cluster.faults()[-1].strikes == 1
            assert call("Put", token, key=b"k") == EXPIRED
            send(**watch)
            for refusal in (next(responses), call("Watch", token, **watch)):
                assert (refusal.watch_id, refusal.created, refusal.canceled) == (-1, True, True)
                assert refusal.cancel_reason == (
                    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
                )
            assert call("Put", call.login(), key=b"k").header.revision == 2
            assert next(responses).events[0].kv.key == b"k"
    assert not list(cluster.run_dir.glob("*.marks"))


@pytest.mark.long(10, core=True)
def test_all_ports_share_the_users_but_each_forgets_tokens_by_itself(home):
    with running(spec_in(home, 3)) as (cluster, *ports):
        first, second, third = ports
        with ThreadPoolExecutor(12) as pool:
            assert all(pool.map(lambda n: ports[n % 3]("RoleAdd", name=f"r{n}").header, range(12)))
        assert [len(port("RoleList").roles) for port in ports] == [12] * 3
        with second.stream("Watch") as (send, responses):
            send(create_request={"key": b"k"})
            assert not next(responses).canceled
            token = first.enable()
            assert [port("Put", key=b"k") for port in ports] == [NO_TOKEN] * 3
            send(create_request={"key": b"k"})
            assert next(responses).cancel_reason.endswith("user name is empty")
        assert [port("Range", token, key=b"\0", range_end=b"\0").count for port in ports] == [0] * 3
        cluster.client.expire_token("n2")
        cluster.node.stop("n3")
        while_down = first.login()
        cluster.node.start("n3")
        cluster.wait_ready(WAIT_S)
        assert third("Range", while_down, key=b"k").count == 0
        assert second("Put", token, key=b"k") == third("Put", token, key=b"k") == EXPIRED
        assert first("Put", token, key=b"k").header.revision == 2
        cluster.net.isolate("n1", seconds=600)
        until(lambda: cluster.frame().leader() in (2, 3))
        # A read that spans the election fails with "leader changed".
        until(lambda: second("Range", key=b"k") == third("Range", key=b"k") == NO_TOKEN)
        assert second("AuthDisable", third.login()).header
        assert third("Put", "ignored", key=b"k").header.revision == 3
        assert first("Range", key=b"k", serializable=True) == NO_TOKEN
        assert first("Range", token, key=b"k", serializable=True).header.revision == 2


@pytest.mark.long(10)
def test_a_port_needs_no_leader_for_the_users_that_its_node_has_applied(home):
    with running(spec_in(home, 3)) as (cluster, *ports):
        leader = cluster.wait_ready(WAIT_S).leader()
        idle = ports[leader % 3]
        assert not idle("AuthStatus").enabled
        token = ports[leader - 1].enable()
        ports[leader - 1]("Put", token, key=b"k")
        until(lambda: getattr(idle("Range", token, key=b"k", serializable=True), "kvs", None))
        cluster.net.isolate(leader % 3 + 1, seconds=600)
        assert idle("Range", key=b"k", serializable=True) == NO_TOKEN
        assert idle("Range", token, key=b"k", serializable=True).count == 1


@pytest.mark.long(10)
def test_leases_need_a_token_and_stale_reads_need_no_quorum(home):
    with running(spec_in(home, 3, realistic=False)) as (cluster, first, second, _):
        token = first.enable()
        assert second("LeaseGrant", token, ID=7, TTL=600).TTL == 600
        for method in (
            "LeaseKeepAlive",
            "LeaseTimeToLive",
            "LeaseLeases",
            "MemberList",
            "Status",
            "Alarm",
        ):
            assert second(method) == NO_TOKEN
        cluster.net.isolate("n2", seconds=600)
        until(lambda: "exists" in str(first("RoleAdd", token, name="new")))
        assert second("Range", token, key=b"k", serializable=True).header


@pytest.mark.long(3)
def test_other_clients_log_in_and_no_request_reveals_a_foreign_key(home):
    async def put(host, port):
        async with aetcd.Client(host, int(port), username="ann", password="p") as client:
            await client.put(b"a", b"1")
            with pytest.raises(aetcd.ClientError, match="permission denied"):
                await client.put(b"b", b"1")

    with running(spec_in(home, 1)) as (cluster, call):
        call("UserAdd", name="ann", password="p")
        call("RoleAdd", name="r")
        call("RoleGrantPermission", name="r", perm={"permType": "READWRITE", "key": b"a"})
        call("UserGrantRole", user="ann", role="r")
        call("LeaseGrant", ID=7, TTL=600)
        call("Put", key=b"b", lease=7)
        call.enable()
        address = cluster.etcd_endpoints()[1]
        asyncio.run(put(*address.split(":")))
        token = call("Authenticate", name="ann", password="p").token
        nested = {"request_txn": {"success": [{"request_range": {"key": b"b"}}]}}
        assert call("Txn", token, success=[nested]) == DENIED
        assert call("LeaseTimeToLive", token, ID=7, keys=True) == DENIED
        assert call("Watch", token, create_request={"key": b"a", "range_end": b"\0"}).canceled
        with contextlib.closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
            for *request, status in (
                ("GET", "/health", 200),
                ("POST", "/v3/kv/range", '{"key": "YQ=="}', {"Authorization": token}, 200),
                ("POST", "/v3/kv/range", '{"key": "Yg=="}', {"Authorization": token}, 403),
                ("POST", "/v3/lock/lock", '{"name": "Yg=="}', {"Authorization": token}, 500),
                ("POST", "/v3/kv/range", '{"key": "YQ=="}', {"Authorization": "x"}, 401),
                ("POST", "/v3/kv/range", '{"key": "YQ=="}', 400),
            ):
                connection.request(*request)
                response = connection.getresponse()
                assert (response.status, bool(response.read())) == (status, True), request


@pytest.mark.long(10)
@pytest.mark.parametrize("engine", ENGINES)
def test_users_survive_a_restart_and_a_restore(home, engine):
    with running(spec_in(home, 1, engine=engine)) as (cluster, call):
        token, old = call.enable(), cluster.spec
        save(cluster, home / "backup", WAIT_S)
    backup = Backup(home / "backup")
    restore_cluster(backup, new := new_cluster(backup.spec, "new", home / "new", 1))
    for spec in (old, new):
        with running(spec) as (_, call):
            assert (call("Put", key=b"k"), call("Put", token, key=b"k")) == (NO_TOKEN, EXPIRED)
            assert call("UserList", call.login()).users == ["root"]


@pytest.mark.long(10)
def test_a_shared_cluster_carries_no_user_into_the_next_test(tmp_path):
    with ClusterPool(tmp_path / "pool") as pool:
        deck = Deck(tmp_path, pool=pool)
        for _ in range(2):
            with deck.etcd(1, shared=True) as cluster, Caller(cluster.etcd_endpoints()[1]) as call:
                assert call("UserList").users == []
                call.enable()
                cluster.client.expire_token("all")
