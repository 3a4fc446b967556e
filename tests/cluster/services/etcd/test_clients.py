"""etcd's API and model on real processes: one cluster for the short tests, and long ones with faults."""

import asyncio
import json
import shlex
import socket
import subprocess
import threading
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from itertools import count

import aetcd
import grpc
import psutil
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from raftdeck import ClusterSpec, LocalCluster, Store

from cluster.bench.etcd import run as bench
from cluster.bench.harness import run_bench
from cluster.bench.peers.speed import require_etcd
from cluster.client.in_loop import InLoopClient
from cluster.client.types import DefiniteError, ModelQuery
from cluster.common.exits import CommandError
from cluster.testing.check.recorder import HistoryRecorder
from dashboard.cli.main import main
from node.kv.model import (
    Compact,
    Grant,
    Put,
    ReadEvents,
    RefusedError,
    Revoke,
    Select,
    Txn,
    pack,
    unpack_result,
)
from tests.cluster.services.requests import watching
from tests.support.children import child_process
from tests.support.hand import PATIENT
from tests.support.suites import sized

pytestmark = pytest.mark.process

WAIT_S = 60


@pytest.fixture(scope="module")
def cluster(module_home):
    settings = {"etcd": True, "etcd_port": 0, "engine": "ledger", **PATIENT}
    spec = ClusterSpec("etcd", module_home / "data", **settings)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        yield running


@pytest.fixture
def store(cluster):
    with cluster.client() as client:
        yield Store(client, WAIT_S)


@pytest.fixture
def channel(cluster):
    with grpc.insecure_channel(
        cluster.etcd_endpoints()[2], [("grpc.max_receive_message_length", -1)]
    ) as own:
        yield own


@pytest.fixture
def said(cluster, capfd):
    def run(line, code=0):
        assert main(shlex.split(line)) == code
        out, errors = capfd.readouterr()
        return out.strip() if code == 0 else out + errors

    return run


def is_open(address):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(address.split(":")[1]))) == 0


def test_a_python_client_of_etcd_works_on_every_port(cluster):
    async def use(port):
        async with aetcd.Client("127.0.0.1", port) as client:
            lease = await client.lease(60)  # now this node has applied the last port's changes
            events = aiter(await client.watch_prefix(b"py/"))
            await client.put(b"py/a", b"1", lease=lease)
            assert await client.replace(b"py/b", b"missing", b"2") is False
            async with client.lock(b"py"):
                assert (await client.get(b"py/a")).value == b"1"
            await lease.refresh()
            await lease.revoke()
            assert [(await anext(events)).kind for _ in range(2)] == ["PUT", "DELETE"]
            assert (await client.status()).leader.name in ("n1", "n2", "n3")

    for address in cluster.etcd_endpoints().values():
        asyncio.run(use(int(address.split(":")[1])))


def test_a_watch_filters_tells_its_progress_and_meets_a_compaction(cluster, channel, store):
    first = store.do(Put(b"w", b"1")).revision
    last = stubs.KVStub(channel).DeleteRange(pb.DeleteRangeRequest(key=b"w")).header.revision
    responses = watching(channel, key=b"w", start_revision=first, filters=["NOPUT"], prev_kv=True)
    assert [(x.type, x.prev_kv.value) for x in next(responses).events] == [(1, b"1")]
    synced = watching(channel, pb.WatchRequest(progress_request={}), key=b"w")
    assert next(synced).header.revision >= last
    synced.cancel()
    cluster.wait_for(lambda frame: frame.node(2).snapshot.map.watchers == 1, WAIT_S)
    store.do(Compact(last))
    with pytest.raises(grpc.RpcError, match="OUT_OF_RANGE"):
        stubs.KVStub(channel).Range(pb.RangeRequest(key=b"w", revision=first))
    assert next(watching(channel, key=b"w", start_revision=first)).compact_revision == last


def test_the_verbs_of_kv(said, cluster):
    assert said("endpoints etcd") == ",".join(cluster.etcd_endpoints().values())
    lease = said("kv lease grant 60")
    first = int(said(f"kv put colour blue --lease {lease}"))
    assert said(f"kv lease show {lease}").endswith("of 60 s left\ncolour")
    assert "colour\tblue" in said("kv txn --if 'version(colour) = 0' --else 'get colour'", 1)
    said("""kv txn --if 'value(colour) = blue' --then 'put colour "dark red"'""")
    assert said(f"kv get colour --revision {first}") == "blue"
    assert said(f"kv watch colour --revision {first} --count 2") == f"{first}\tput\tcolour\tblue\n{first + 1}\tput\tcolour\tdark red"  # fmt: skip
    said(f"kv lease revoke {lease}")
    assert "lease not found" in said(f"kv lease renew {lease}", 1)
    assert said("kv lock listener -- printenv RAFTDECK_LOCK_TOKEN") == str(first + 2)
    assert "a step is" in said("kv txn --then 'del --from-key x'", 2)
    assert said("kv txn --then 'del --prefix x' --then 'get col --prefix'") == "colour\tdark red"
    assert "write it like" in said("kv txn --if colour", 2)


def test_the_ledger_proves_a_value_and_its_own_past(said, tmp_path):
    (tmp_path / "head").write_text(said("ledger head"))
    said("kv put owner Ada")
    assert "they continue" in said(f"ledger prove owner --since {tmp_path}/head")
    assert said("ledger verify").count("intact") == 3


def test_a_waiter_for_a_lock_is_told_and_does_not_ask_again_and_again(store, monkeypatch):
    asked, submit = [], store.client.submit
    lease = store.do(Grant(60)).lease
    with ThreadPoolExecutor(1) as pool, store.lock(b"told"):
        monkeypatch.setattr(store.client, "submit", lambda *x: asked.append(x) or submit(*x))
        with pytest.raises(TimeoutError):
            store.acquire(b"told", lease, wait_s=0.3)
        assert len(asked) <= 5, "join the queue, read it, wait, read it, leave it"
        waiter = pool.submit(store.acquire, b"told", lease)
    assert waiter.result().key == b"told/%x" % lease
    store.do(Revoke(lease))


def test_a_client_in_the_event_loop_answers_waits_times_out_and_closes(cluster):
    async def use():
        async with InLoopClient(cluster.endpoints(), WAIT_S) as client:
            revision = (await client.put(b"loop", b"1")).revision
            waits = [
                client.submit(ModelQuery(pack(ReadEvents(key, b"", revision + 1, wait_ms=5_000))))
                for key in (b"loop", b"never")
            ]
            await client.put(b"loop", b"2")
            assert [x.item.value for x in unpack_result(await waits[0]).events] == [b"2"]
            with pytest.raises(DefiniteError, match="not answered"):
                await client.get(b"loop", 0)
        with pytest.raises(DefiniteError, match="closed"):
            await waits[1]

    asyncio.run(use())


@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
def test_the_bench_of_single_calls_has_every_figure(home, tmp_path):
    report = run_bench(bench.EtcdBench(tmp_path, ["calls"], rounds=1, seconds=0.2), print)
    assert [row["who"] for row in report.rows] == ["raftdeck", "echo", "etcd"]
    assert all(row[name] > 0 for row in report.rows for name in row if name.endswith("_ms"))
    assert len(next(bench.sections(report)).rows) == 6
    assert report.exit_code == 0


def test_a_lock_has_one_holder_and_its_token_fences_the_one_before(store):
    lease = store.do(Grant(60)).lease
    first = store.acquire(b"lock", lease)
    with pytest.raises(TimeoutError), store.lock(b"lock", wait_s=0):
        pass
    store.do(Revoke(lease))
    with store.lock(b"lock") as second:
        assert second.token > first.token
        assert [store.do(Txn([one.guard])).succeeded for one in (first, second)] == [False, True]


def test_a_port_dies_and_returns_with_its_node_and_a_lease_ends_under_the_next_leader(
    cluster, store
):
    results, began = store.watch(b"brief"), time.monotonic()
    store.do(Put(b"brief", lease=store.do(Grant(2)).lease))
    (node,) = cluster.act("kill", "leader").nodes
    address = cluster.etcd_endpoints()[node]
    cluster.wait_for(lambda _: not is_open(address), WAIT_S)
    cluster.act("start", f"n{node}")
    cluster.wait_for(lambda _: is_open(address), WAIT_S)
    cluster.wait_for(lambda _: any(not x.item.version for x in next(results).events), WAIT_S)
    assert time.monotonic() - began >= 1.99, "a lease never ends early"


@pytest.mark.long(10)
def test_a_waiter_whose_lease_ends_does_not_get_the_lock(store):
    with store.lock(b"busy", ttl_s=2), pytest.raises(RefusedError, match="lease not found"):
        store.acquire(b"busy", store.do(Grant(4)).lease)


@pytest.mark.long(10)
def test_a_slow_watcher_delays_nobody_and_misses_nothing(channel, store):
    slow, prompt = watching(channel, key=b"big"), watching(channel, key=b"after")
    revisions = [store.do(Put(b"big", bytes(1 << 20))).revision for _ in range(25)]
    assert store.do(Put(b"after")).revision == next(prompt).header.revision
    seen = (event.kv.mod_revision for response in slow for event in response.events)
    assert [next(seen) for _ in revisions] == revisions


@pytest.mark.long(10)
def test_the_port_of_a_node_that_is_cut_off_gives_only_serializable_reads(cluster, channel, store):
    kv = stubs.KVStub(channel)
    kv.Put(pb.PutRequest(key=b"cut", value=b"old"))
    responses = watching(channel, key=b"other", metadata=[("hasleader", "true")])
    cluster.net.isolate("n2", seconds=WAIT_S)
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(responses)
    store.do(Put(b"cut", b"new"))
    assert kv.Range(pb.RangeRequest(key=b"cut", serializable=True)).kvs[0].value == b"old"
    with pytest.raises(grpc.RpcError, match="request timed out"):
        kv.Range(pb.RangeRequest(key=b"cut"))
    with pytest.raises(grpc.RpcError, match="context deadline exceeded"):
        kv.Put(pb.PutRequest(key=b"cut"))
    cluster.act("heal", "all")
    cluster.wait_ready(WAIT_S)


@pytest.mark.long(3)
def test_a_killed_gateway_returns_on_the_same_ports_and_shares_them_with_nobody(cluster, home):
    before = cluster.etcd_endpoints()
    children = psutil.Process(cluster.supervisor_pid).children()
    family = [x for x in children if "cluster.services.etcd.gateway" in " ".join(x.cmdline())]
    assert len(family) >= len(before)  # the ports, and their forker
    for one in family:
        one.kill()
    cluster.wait_for(lambda _: not any(one.is_running() for one in family), WAIT_S)
    cluster.wait_for(lambda _: all(map(is_open, before.values())), WAIT_S)
    spec = ClusterSpec(
        "other", home / "other", 1, etcd=True, etcd_port=int(before[1].split(":")[1])
    )
    with LocalCluster.launch(spec) as other, pytest.raises(CommandError, match="already in use"):
        other.wait_ready(WAIT_S)


def etcdctl(cluster, line):
    endpoints = ",".join(cluster.etcd_endpoints().values())
    return [
        str(require_etcd().with_name("etcdctl")),
        f"--endpoints={endpoints}",
        "-w",
        "json",
        *line.split(),
    ]


@pytest.mark.long(10)
@pytest.mark.needs("etcdctl")
def test_a_snapshot_from_etcdctl_can_be_restored(cluster, store, home):
    revision = store.do(Put(b"saved", b"yes")).revision
    tool, _, *rest = etcdctl(cluster, f"snapshot save {home}/backup")
    subprocess.run([tool, f"--endpoints={cluster.etcd_endpoints()[3]}", *rest], check=True)
    assert (
        main(["snapshot", "restore", f"{home}/backup", "--name=copy", f"--data={home}/copy"]) == 0
    )
    with (
        LocalCluster.launch(replace(cluster.spec, name="copy", data_dir=home / "copy")) as copy,
        copy.client() as client,
    ):
        assert (
            next(Store(client, WAIT_S).watch(b"saved", revision=revision)).events[0].item.value
            == b"yes"
        )


@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
def test_etcdctl_loses_no_write_and_no_event_while_the_leader_dies_every_5_s(raftdeck, tmp_path):
    ended, numbers, acked = threading.Event(), count(1), dict[str, int]()

    def write(line):
        while not ended.is_set():
            changes = (
                (f"own{(number := next(numbers))}", str(number)),
                (f"shared{number % 3}", str(number)),
            )
            process, steps = (
                recorder.invoke("write", 0, changes),
                "".join(f"put {k} {v}\n" for k, v in changes),
            )
            done = subprocess.run(
                line, input=f"\n{steps}\n\n", capture_output=True, text=True, check=False
            )
            if done.returncode:
                recorder.info(process, "no answer")
            else:
                acked[changes[0][0]] = revision = json.loads(done.stdout)["header"]["revision"]
                recorder.ok(process, changes, revision)

    def watch(line):
        process, events = recorder.invoke("read", 0, (1, None)), []
        with child_process(line, stdout=subprocess.PIPE) as ctl:
            for event in (one for text in ctl.stdout or () for one in json.loads(text)["Events"]):
                texts = (
                    event["kv"]["key"],
                    event["kv"]["value"],
                    event.get("prev_kv", {}).get("value"),
                )
                events.append(
                    (event["kv"]["mod_revision"], *(x and b64decode(x).decode() for x in texts))
                )
                if events[-1][1] == "the end":
                    ctl.kill()
        assert events[-1][1] == "the end"
        recorder.ok(process, (events[-1][0] - 1, tuple(events[:-1])))

    with raftdeck.etcd(3) as cluster, cluster.client() as client, (tmp_path / "history").open("w") as file, ThreadPoolExecutor(6) as pool:  # fmt: skip
        recorder = HistoryRecorder(file, time.monotonic_ns, "watch")
        watchers = [
            pool.submit(watch, etcdctl(cluster, "watch a z --rev=1 --prev-kv")) for _ in range(3)
        ]
        writers = [pool.submit(write, etcdctl(cluster, "txn")) for _ in range(3)]
        try:
            for _ in range(sized(3, 12)):
                ended.wait(5)
                cluster.wait_ready(WAIT_S)
                cluster.node.kill("leader", seconds=1)
        finally:
            ended.set()
            wait(writers)
            client.put(b"the end", b"!", WAIT_S)
        for thread in (*writers, *watchers):
            thread.result()
        stored = {
            x.key.decode(): x.mod_revision for x in Store(client).do(Select(b"a", b"z")).items
        }
    assert len(acked) > sized(25, 100)
    assert acked.items() <= stored.items()
    assert main(["check", str(tmp_path / "history")]) == 0
