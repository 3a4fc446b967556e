"""`tune --engine` on real clusters."""

import contextlib
import os
import shutil
import signal
import subprocess

import pytest

from cluster.client.store import Store
from cluster.common.exits import CommandError, UnavailableError, UsageError
from cluster.common.files.paths import list_runs
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from node.kv.model import Grant, Put, Select, TimeToLive
from tests.support.commands import RAFTDECK, call_raftdeck
from tests.support.waiting import wait_until
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(3), pytest.mark.timeout(600)]

SMALL_SEGMENTS = SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=256 << 10)
KEYS = {b"key%d" % number: b"value%d" % number for number in range(40)}


@contextlib.contextmanager
def running(spec):
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(120)
        yield cluster


@contextlib.contextmanager
def filled(tmp_path, **settings):
    with running(ClusterSpec("eng", tmp_path / "data", wal=SMALL_SEGMENTS, **settings)) as cluster:
        with cluster.client() as client:
            client.put_many(list(KEYS.items()), 120)
        yield cluster


def assert_whole(cluster, engine):
    frame = cluster.wait_for(lambda x: len(x.healthy()) == len(x.nodes), 120)
    assert {part.snapshot.map.engine for part in frame.nodes} == {frame.knobs.engine} == {engine}
    assert load_spec(cluster.spec.data_dir).engine == engine
    with cluster.client() as client:
        assert [x.item.value for x in client.get_many(list(KEYS), 120)] == list(KEYS.values())


def succeeds(*words):
    done = call_raftdeck(*words)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


def starts(cluster):
    return [part.process.starts for part in cluster.frame().nodes]


def test_one_node_keeps_history_lease_and_watch_through_the_engines_and_a_restart(tmp_path):
    data = tmp_path / "data"
    with filled(tmp_path, nodes=1) as cluster, cluster.client() as client:
        store = Store(client, 120)
        lease = store.do(Grant(3_000)).lease
        first = store.do(Put(b"owner", b"memory", lease=lease)).revision
        watch = store.watch(b"owner")
        for engine in ("ledger", "lmdb", "rocksdb", "rocksdb-blob"):
            assert cluster.tune(engine=engine).engine == engine
            store.do(Put(b"owner", engine.encode(), lease=lease))
            assert next(x for x in watch if x.events).events[0].item.value == engine.encode()
            assert_whole(cluster, engine)
        assert store.do(Select(b"owner", revision=first)).items[0].value == b"memory"
        assert store.do(TimeToLive(lease)).ttl_s > 0
        assert cluster.frame().nodes[0].snapshot.map.file_bytes > 0
    assert "engine of n1: pass" in succeeds("check", data)
    assert "0.ended-1" in succeeds("ledger", "verify", "--cluster", data)
    with running(load_spec(data)) as cluster:
        assert_whole(cluster, "rocksdb-blob")
        cluster.tune(engine="memory")
        assert_whole(cluster, "memory")
    assert sorted(x.name for x in (data / "n1/engine").iterdir()) == ["0.ended-1", "0.key"]


@pytest.mark.long(3, core=True)
def test_the_head_of_a_ledger_that_has_ended_is_no_sign_of_damage(tmp_path):
    data, head = tmp_path / "data", tmp_path / "head.json"
    verify = "ledger", "verify", "--cluster", data, "--since", head
    with filled(tmp_path, nodes=1, engine="ledger") as cluster:
        head.write_text(succeeds("ledger", "head", "--cluster", data))
        cluster.tune(engine="memory")
        cluster.tune(engine="ledger")
        done = call_raftdeck(*verify)
        assert done.returncode == 1
        assert "DAMAGED" not in done.stdout
        assert "a change of the engine has ended" in done.stderr
        cluster.tune(engine="memory")
    succeeds(*verify)
    shutil.rmtree(data / "n1/engine/0.ended-1")
    assert "DAMAGED" in call_raftdeck(*verify).stdout


def test_ledgers_are_equal_after_a_change_under_load_without_syncs_and_after_a_power_cut(tmp_path):
    with filled(tmp_path, groups=2, power_loss=True) as cluster:
        cluster.tune(load=True, rate=100, value_bytes=16, sync="off", unsafe=True)
        cluster.wait_for(lambda x: x.load.acked > 20, 120)
        cluster.tune(engine="ledger")
        succeeds("ledger", "verify", "--cluster", tmp_path / "data")
        cluster.tune(sync="group")
        cluster.node.kill("all")
        cluster.node.start("all")
        assert_whole(cluster, "ledger")
        assert cluster.wait_for(lambda x: not x.load.is_auditing, 120).load.lost == 0
    succeeds("ledger", "verify", "--cluster", tmp_path / "data")


def test_a_dead_node_refuses_the_change_before_any_restart(tmp_path):
    with filled(tmp_path) as cluster:
        cluster.node.kill("n3")
        with pytest.raises(UnavailableError, match="first start or heal n3"):
            cluster.tune(engine="lmdb")
        assert starts(cluster) == [1, 1, 1]
        cluster.node.start("n3")
        assert_whole(cluster, "memory")


@pytest.mark.long(3, core=True)
def test_a_missing_extra_or_a_full_disk_refuses_the_change(tmp_path, monkeypatch):
    (outdated := tmp_path / "site/rocksdict-0.0.1.dist-info").mkdir(parents=True)
    (outdated / "METADATA").write_text("Metadata-Version: 2.1\nName: rocksdict\nVersion: 0.0.1\n")
    monkeypatch.setenv("PYTHONPATH", str(outdated.parent))
    with filled(tmp_path, nodes=1) as cluster:
        with pytest.raises(CommandError, match=r"rocksdict 0\.0\.1 is installed, but"):
            cluster.tune(engine="rocksdb")
        cluster.disk.full("n1", seconds=3_000)
        with pytest.raises(CommandError, match=r"the disk is full|first start or heal n1"):
            cluster.tune(engine="ledger")
        cluster.disk.heal("n1")
        assert starts(cluster) == [1]
        assert_whole(cluster, "memory")


@pytest.mark.long(3, core=True)
def test_too_many_groups_refuse_an_engine_on_disk(tmp_path):
    with filled(tmp_path, nodes=1, groups=17) as cluster:
        with pytest.raises(UsageError, match="at most 16"):
            cluster.tune(engine="lmdb")
        assert_whole(cluster, "memory")


@pytest.mark.parametrize(
    ("old", "new", "then"), [("lmdb", "ledger", "lmdb"), ("ledger", "memory", "memory")]
)
def test_up_after_a_killed_supervisor_brings_all_nodes_to_one_engine(tmp_path, old, new, then):
    def has_changed(frame):
        return any(x.snapshot and x.snapshot.map.engine == new for x in frame.nodes)

    data = tmp_path / "data"
    with filled(tmp_path, engine=old, power_loss=True) as cluster:
        command = subprocess.Popen([*RAFTDECK, "tune", "--cluster", data, "--engine", new])
        try:
            os.kill(cluster.wait_for(has_changed, 120).supervisor_pid, signal.SIGKILL)
        finally:
            command.kill()
            command.wait()
    wait_until(lambda: not any(run.alive for run in list_runs()))
    stored = load_spec(data)
    assert stored.engine in (then, new)  # a fast change may have ended before the kill
    succeeds("check", data)
    with running(stored) as cluster:
        assert_whole(cluster, stored.engine)


def test_a_change_that_down_interrupts_names_the_engine_of_the_next_start(tmp_path):
    data = tmp_path / "data"
    with running(ClusterSpec("eng", data)) as cluster:
        first = starts(cluster)
        words = [*RAFTDECK, "tune", "--cluster", data, "--engine", "lmdb"]
        with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as command:
            frame = cluster.wait_for(lambda x: [y.process.starts for y in x.nodes] != first, 120)
            os.kill(frame.supervisor_pid, signal.SIGTERM)
            said = command.communicate(timeout=120)[1]
    if command.returncode:  # a fast change may have ended before the signal
        assert f"The next start is with the engine {load_spec(data).engine}," in said
