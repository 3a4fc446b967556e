"""A wrong argument of a public function raises an error that names it, and harms nothing."""

import asyncio
import io
from fractions import Fraction
from types import SimpleNamespace

import pytest

from dashboard import public as rd

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def live(module_home):
    with rd.LocalCluster.launch(rd.ClusterSpec("arguments", module_home / "data", 1)) as cluster:
        cluster.wait_ready()
        to = cluster.endpoints()
        with rd.Client(to, 60) as client, rd.Admin(to, 60) as admin:
            admin.create("log")
            with rd.Producer(to, "log", timeout=60) as producer:
                yield SimpleNamespace(
                    cluster=cluster, to=to, client=client, store=rd.Store(client), admin=admin, producer=producer
                )  # fmt: skip


def enter(context):
    with context:
        pytest.fail("the block was entered")


WRONG = {
    TypeError: {
        "mode must be LINEARIZABLE": lambda x: x.client.get(b"k", mode="lease"),
        "node must be a number": lambda x: x.client.get_nowait(b"k", node=[1]),
        "subject must be an Operation": lambda x: x.client.submit(rd.Put(b"k")),
        "timeout must be a number of seconds": lambda x: x.client.put(b"k", b"v", "5s"),
        "query must be a Range": lambda x: x.client.scan(b"prefix"),
        "callback must be": lambda x: x.client.get_nowait(b"k").add_done_callback(None),
        "consistency must be": lambda x: rd.ReadMode("lease"),
        "endpoints must be .* not LocalCluster": lambda x: rd.Client(x.cluster),
        "endpoints must be .* not str": lambda x: rd.Producer("a-host", "log"),
        "config must be": lambda x: rd.Client(x.to, config={}),
        "pending_bytes_max must be": lambda x: rd.ClientConfig(pending_bytes_max=None),
        "client must be": lambda x: rd.Store(x.cluster),
        "key must be bytes": lambda x: x.store.watch("k"),
        "name must be bytes": lambda x: enter(x.store.lock("printer")),
        "partitions must be an integer": lambda x: x.admin.create("other", "4"),
        "partitions must be a list": lambda x: x.admin.offsets("log", 0),
        "partition must be an integer": lambda x: x.producer.send(b"v", partition="0"),
        "records must be a Record": lambda x: x.producer.send_many([b"v"]),
        "buffer_bytes must be": lambda x: rd.Producer(x.to, "log", buffer_bytes="1MB"),
        "start must be 'earliest'": lambda x: rd.Consumer(x.to, "log", 0),
        "offset of start must be": lambda x: rd.Consumer(x.to, "log", {0: "0"}),
        "group must be a str": lambda x: rd.GroupConsumer(x.to, "log", b"group"),
        "expire_s must be": lambda x: rd.TransactionalProducer(x.to, "a", expire_s="1"),
        "spec must be": lambda x: rd.LocalCluster.launch(3),
        "program must be": lambda x: rd.LocalCluster.launch(x.cluster.spec, "./echo.py"),
        "use LocalCluster.launch": lambda x: rd.LocalCluster(x.cluster.spec),
        "condition must be": lambda x: x.cluster.wait_for(True),
        "condition: expected a plain function": lambda x: x.cluster.wait_for(
            lambda _: map(bool, [0])
        ),
        "timeout_s must be": lambda x: x.cluster.wait_ready("5s"),
        "seed must be": lambda x: rd.Deck("out", seed=None),
        "workload must be a str": lambda x: enter(rd.Deck("out").cluster(workload=3)),
        "clock must be": lambda x: rd.HistoryRecorder(io.StringIO(), 0, "register"),
    },
    ValueError: {
        "requests_in_flight must be above 0": lambda x: rd.ClientConfig(requests_in_flight=0),
        "an id of 16 bytes": lambda x: rd.Client(rd.Endpoints(b"short", x.to.nodes)),
        "Put.value: Expected `bytes`": lambda x: x.store.do(rd.Txn(then=[rd.Put(b"k", "v")])),
        "Select.key: Expected `bytes`": lambda x: x.store.do(rd.Select("k")),
        "Grant.ttl_s: Expected `int`": lambda x: enter(x.store.lease(2.5)),
    },
    rd.UsageError: {
        "wal: 'naive' is not a SyncPolicy": lambda x: rd.ClusterSpec("a", "data", wal="naive"),
        "etcd: 1 is not true or false": lambda x: rd.ClusterSpec("a", "data", etcd=1),
        "^nodes: Expected": lambda x: enter(rd.Deck("out").cluster(0)),
        "^workload.kind: there is no 'bnak' .did you mean 'bank'": lambda x: enter(
            rd.Deck("out").cluster(workload="bnak")
        ),
    },
    AttributeError: {"async with": lambda x: asyncio.run(rd.AsyncAdmin(x.to).logs())},
}


@pytest.mark.long(1)
@pytest.mark.parametrize(("error", "text"), [(e, text) for e in WRONG for text in WRONG[e]])
def test_a_wrong_argument_is_named_and_the_clients_keep_working(live, error, text):
    with pytest.raises(error, match=text):
        WRONG[error][text](live)
    assert live.client.get(b"k").item is None
    assert live.producer.send(b"v").result().partition == 0


@pytest.mark.long(1)
def test_unusual_arguments_that_can_do_the_job_are_accepted(live, caplog):
    with rd.Client(live.to, None, rd.ClientConfig(request_timeout_ns=1e9)) as client:
        assert client.get(b"k", Fraction(60), node=1.0).item is None
    assert rd.Store(live.client, mode="unused").do(rd.Put(b"other")).revision
    wrapper = SimpleNamespace(submit=live.client.submit)
    assert rd.Store(wrapper).do(rd.Select(bytearray(b"k"), descending=0)).count == 0
    rd.GroupConsumer(live.to, "log", "group", start="oldest").close()
    assert [x.levelname for x in caplog.records if "start must be" in x.message] == ["WARNING"]


@pytest.mark.long(1)
@pytest.mark.parametrize("ttl_ms", [6e4, float("inf")])
def test_a_lock_time_that_is_a_float_leaves_the_keys_readable(live, ttl_ms):
    with rd.Percolator(live.to, ttl_ms=ttl_ms) as store:
        with store.transaction() as writing:
            writing.put(b"a", b"1")
            writing.put(b"b", b"2")
        with store.transaction() as reading:
            assert (reading.get(b"a"), reading.get(b"b")) == (b"1", b"2")


@pytest.mark.long(1, core=True)
def test_a_cluster_is_found_by_the_path_of_its_data(live):
    with rd.LocalCluster.attach(live.cluster.spec.data_dir) as other:
        assert other.supervisor_pid == live.cluster.supervisor_pid


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("error", "call"),
    [
        (rd.DefiniteError, lambda x: x.client.get(b"k", node="n1")),
        (rd.DefiniteError, lambda x: x.client.get(b"k", mode="lease")),
        (rd.DefiniteError, lambda x: x.store.do(rd.Select("k"))),
        (rd.DefiniteError, lambda x: next(x.store.watch("k"))),
        (rd.DefiniteError, lambda x: x.client.submit(b"k")),
        (rd.DefiniteError, lambda x: x.admin.alter("log", nodes=0)),
        (TypeError, lambda x: x.store.do(rd.Put(b"k", object()))),
        (rd.DefiniteError, lambda x: x.admin.trim("log", 0, 0.0)),
        (rd.DefiniteError, lambda x: x.admin.offsets_at("log", 1.5e12)),
        (rd.DefiniteError, lambda x: rd.Consumer(x.to, "log", {0: 1.0})),
    ],
)
def test_a_handler_for_the_error_of_an_earlier_release_still_catches_it(live, error, call):
    with pytest.raises(error):
        call(live)


@pytest.mark.long(3, core=True)
def test_a_wrong_default_timeout_fails_only_the_calls_that_need_it(live):
    with rd.Client(live.to, "5") as client:
        assert client.get(b"k", 60).item is None
        with pytest.raises(TypeError, match="timeout must be a number of seconds"):
            client.get(b"k")
