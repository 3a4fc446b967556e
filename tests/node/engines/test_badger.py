"""What only the engine `badger` has: a child process, and the limits of BadgerDB. The common tests cover the rest."""

import json
import os
import signal
from contextlib import closing
from random import Random
from types import SimpleNamespace

import psutil
import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.types import Range
from cluster.emulator.spec import load_spec
from dashboard.cli.main import main
from node.engines import badger
from node.engines.badger import KEY_BYTES_MAX, BadgerEngine
from node.engines.directory import EngineDirectory, open_engine
from node.engines.protocol import EngineError
from node.engines.verify import engine_damage
from node.limits import MIB
from node.system.machine import written_to_files
from node.system.processes import Process
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long(3), pytest.mark.badger]

END = b"\xff\xff"
WAIT_S = 60
REBUILT = "is being rebuilt from the snapshot and the log"


def space_of(directory):
    return sum(512 * x.stat().st_blocks for x in os.scandir(directory) if os.path.exists(x))


def child_of(pid):
    (child,) = (x for x in psutil.Process(pid).children() if x.name() == "raftdeck-badger")
    return child


def test_values_larger_than_a_file_of_the_value_log_are_stored_replaced_and_deleted(tmp_path):
    rng = Random(1)
    for size in (40 * MIB, 16 * MIB + 1, 16 * MIB, 32 * MIB, 0):
        value = rng.randbytes(size)
        with closing(BadgerEngine(tmp_path)) as engine:
            engine.batch([(b"a", value), (b"a\x01", b"neighbour")])
        with closing(BadgerEngine(tmp_path)) as engine:
            assert engine.get(b"a") == value
            assert list(engine.scan(b"", END)) == [(b"a", value), (b"a\x01", b"neighbour")]


def test_long_and_reserved_keys_are_stored_and_a_longer_one_changes_nothing(tmp_path):
    rows = [(b"!badger!head", b"1"), (b"x" * KEY_BYTES_MAX, b"2")]
    with closing(open_engine("badger", tmp_path)) as engine:
        engine.batch(rows)
        for key in (b"", b"x" * (KEY_BYTES_MAX + 1)):
            with pytest.raises(ValueError, match="must have 1 to 64000 bytes"):
                engine.batch([(b"first", b""), (key, b"")])
        assert list(engine.scan(b"", END)) == rows


def test_a_batch_larger_than_a_transaction_of_badger_is_written_whole(tmp_path):
    rows = [(b"%0400d" % number, b"v") for number in range(30_000)]
    with closing(open_engine("badger", tmp_path)) as engine:
        engine.batch(rows)
        assert list(engine.scan(b"", END)) == rows
        assert [row[:2] for row in engine.snapshot()] == rows


def test_a_batch_that_does_not_fit_is_an_error_and_leaves_nothing(tmp_path, monkeypatch):
    with closing(open_engine("badger", tmp_path)) as engine:
        engine.put(b"a", b"old")
        free = SimpleNamespace(free=badger.RESERVE_BYTES + MIB // 2)
        monkeypatch.setattr(badger.shutil, "disk_usage", lambda _: free)
        with pytest.raises(EngineError, match="No space left"):
            engine.batch([(b"a", b"new"), (b"b", bytes(MIB))])
        free.free = 0
    with closing(open_engine("badger", tmp_path)) as engine:
        assert list(engine.scan(b"", END)) == [(b"a", b"old")]


@pytest.mark.linux
def test_what_the_child_writes_counts_for_the_engine_and_for_its_process(tmp_path):
    with closing(BadgerEngine(tmp_path)) as engine:
        before = written_to_files()
        for number in range(100):
            engine.put(b"%010d" % number, bytes(9_990))
        written, stats = written_to_files() - before, engine.stats()
    in_files = sum(x.stat().st_size for x in tmp_path.iterdir() if x.suffix in (".vlog", ".sst"))
    assert stats.user_bytes == 1_000_000
    assert [stats.written_bytes, written] == 2 * [pytest.approx(in_files, rel=0.05)]


def test_old_values_are_collected_also_after_an_abandoned_snapshot(tmp_path):
    rng, model = Random(2), {}
    with closing(open_engine("badger", tmp_path)) as engine:
        engine.batch((b"%d" % number, bytes(MIB)) for number in range(20))
        next(engine.snapshot())
        engine.batch((b"%d" % number, None) for number in range(20))

        def write_some():
            for _ in range(50):
                key, value = b"%d" % rng.randrange(20), rng.choice([None, rng.randbytes(MIB)])
                engine.batch([(key, value)])
                model[key] = value
            return engine.stats().user_bytes

        assert wait_until(lambda: write_some() > 400 * MIB, WAIT_S)
        assert wait_until(lambda: space_of(tmp_path) < 200 * MIB or write_some() < 0, WAIT_S)
    with closing(open_engine("badger", tmp_path)) as engine:
        assert dict(engine.scan(b"", END)) == {k: v for k, v in model.items() if v is not None}


def test_a_changed_value_that_badger_reads_as_empty_fails_the_read(tmp_path):
    with closing(open_engine("badger", tmp_path)) as engine:
        engine.put(b"key", 100 * b"value")
        with (tmp_path / "000001.vlog").open("r+b") as file:
            file.seek(200)
            file.write(b"!")
        with pytest.raises(EngineError, match="checksum"):
            engine.get(b"key")


def test_the_files_of_a_killed_child_are_verified_without_a_change(tmp_path):
    config = ClusterSpec("one", tmp_path, 1, engine="badger").node_config(1, tmp_path)
    config.data_dir.mkdir()
    disk = EngineDirectory(config, 0, print)
    disk.engine.batch((b"%0400d" % n, b"%08d" % n * (n % 100)) for n in range(50_000))
    disk.engine.put(b"last", b"the last value")
    disk.trust()
    child_of(os.getpid()).kill()
    with pytest.raises(EngineError, match="killed by signal 9"):
        disk.close()
    before = {path: path.read_bytes() for path in tmp_path.glob("n1/engine/0/*")}
    assert engine_damage("badger", config.data_dir) == []
    assert {path: path.read_bytes() for path in tmp_path.glob("n1/engine/0/*")} == before
    (log,) = (path for path, content in before.items() if b"the last value" in content)
    log.write_bytes(before[log].replace(b"the last value", b"the lost value"))
    (damage,) = engine_damage("badger", config.data_dir)
    assert "do not match their checksum" in damage


@pytest.mark.process
@pytest.mark.parametrize("frozen", [False, True])
def test_the_child_ends_with_a_killed_node_and_the_next_one_continues(frozen, home):
    spec = ClusterSpec("one", home / "data", 1, engine="badger")
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"value", WAIT_S)
        child = child_of(cluster.wait_ready(WAIT_S).node(1).process.pid)
        handle = Process(child.pid)
        if frozen:
            cluster.act("pause", "n1")
            child.send_signal(signal.SIGSTOP)
        cluster.act("kill", "n1")
        assert wait_until(handle.has_ended, WAIT_S)
        cluster.act("start", "n1")
        assert client.get(b"key", WAIT_S).item.value == b"value"
    assert REBUILT not in (spec.node_dir(1) / "node.log").read_text()


@pytest.mark.process
def test_an_idle_node_whose_child_is_killed_ends_and_is_rebuilt(home):
    spec = ClusterSpec("one", home / "data", 1, engine="badger")
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"value", WAIT_S)
        child_of(cluster.wait_ready(WAIT_S).node(1).process.pid).kill()
        assert wait_until(lambda: cluster.frame().node(1).process.exit_code == 74, WAIT_S)
        cluster.act("start", "n1")
        assert client.get(b"key", WAIT_S).item.value == b"value"
    log = (spec.node_dir(1) / "node.log").read_text()
    assert "the process of BadgerDB was killed by signal 9" in log
    assert REBUILT in log


@pytest.mark.process
def test_the_memory_of_a_node_includes_that_of_its_child(home):
    with LocalCluster.launch(ClusterSpec("one", home / "data", 1, engine="badger")) as cluster:
        node = psutil.Process(cluster.wait_ready(WAIT_S).node(1).process.pid)

        def is_the_sum():
            own, child = (x.memory_info().rss for x in (node, child_of(node.pid)))
            return abs((cluster.frame().node(1).process.rss_bytes or 0) - own - child) < child / 4

        assert wait_until(is_the_sum, WAIT_S)


@pytest.mark.process
def test_keys_survive_a_change_to_badger_a_backup_and_a_change_back(home):
    pairs = [(b"%03d" % number, bytes(10 * number)) for number in range(100)]

    def check(cluster):
        with cluster.client() as client:
            assert [(x.key, x.value) for x in client.scan(Range(), WAIT_S)] == pairs

    with LocalCluster.launch(ClusterSpec("first", home / "data", 3)) as cluster:
        with cluster.client() as client:
            client.put_many(pairs, WAIT_S)
        cluster.tune(engine="badger")
        check(cluster)
        assert main(["snapshot", "save", str(home / "backup")]) == 0
        cluster.tune(engine="lmdb")
        check(cluster)
        assert not list(home.glob("data/n*/engine/0/*.vlog"))
    assert main(["snapshot", "restore", str(home / "backup"), f"--data={home}/copy"]) == 0
    with LocalCluster.launch(load_spec(home / "copy")) as cluster:
        assert cluster.spec.engine == "badger"
        check(cluster)
    assert main(["check", str(home / "copy")]) == 0


def test_the_bench_of_the_features_tries_each_and_finds_no_violation(tmp_path, capsys):
    assert main(["bench", "badger", "--json", f"--data={tmp_path}"]) == 0
    rows = json.loads(capsys.readouterr().out)["rows"]
    assert [(row["trials"] > 0, row["violations"]) for row in rows] == 6 * [(True, 0)]
