"""After any change of its files, an engine gives the right answer or an error."""

import sys
from contextlib import closing

import pytest
from raftdeck import ClusterSpec, LocalCluster

from node.config import DISK_ENGINES
from node.engines.btree import LmdbEngine
from node.engines.directory import EngineDirectory, open_engine
from node.engines.protocol import EngineError
from node.engines.verify import engine_damage

WAIT_S = 60
ACCOUNTS = {b"account/%03d" % n: b"EUR-%d" % (100_000 + n) + bytes(n) for n in range(300)}
KEY = b"account/000"
READS = {
    "get": lambda engine: engine.get(KEY),
    "scan": lambda engine: list(engine.scan(b"", b"z")),
    "snapshot": lambda engine: list(engine.snapshot()),
}
CHANGES = {"value": (b"EUR-100000", b"EUR-900000"), "key": (KEY, b"Account/000")}


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def overwrite(directory, old, new):
    found = {path: data for path, data in contents(directory).items() if old in data}
    assert found
    for path, data in found.items():
        with path.open("r+b") as file:
            file.write(data.replace(old, new))


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("read", READS)
def test_a_byte_that_changes_under_an_open_lmdb_fails_the_read(read, change, tmp_path):
    with closing(open_engine("lmdb", tmp_path)) as engine:
        engine.batch(ACCOUNTS.items())
        overwrite(tmp_path, *CHANGES[change])
        with pytest.raises(EngineError, match="checksum"):
            READS[read](engine)


@pytest.mark.parametrize("read", READS)
def test_an_old_value_that_comes_back_in_an_open_lmdb_fails_the_read(read, tmp_path):
    with closing(open_engine("lmdb", tmp_path)) as engine:
        engine.put(KEY, b"first value")
        engine.put(KEY, b"later value")
        overwrite(tmp_path, b"later value", b"first value")
        with pytest.raises(EngineError, match="checksum"):
            READS[read](engine)


@pytest.mark.parametrize("is_written", [False, True])
def test_lmdb_opens_after_a_kill_on_either_side_of_a_commit(is_written, tmp_path, monkeypatch):
    def killed(engine, *batch, write=LmdbEngine.batch):
        if is_written:
            write(engine, *batch)
        raise SystemExit

    with closing(open_engine("lmdb", tmp_path)) as engine:
        engine.put(KEY, b"old")
        monkeypatch.setattr(LmdbEngine, "batch", killed)
        with pytest.raises(SystemExit):
            engine.put(KEY, b"new")
    with closing(open_engine("lmdb", tmp_path)) as engine:
        assert engine.get(KEY) == (b"new" if is_written else b"old")


def test_an_lmdb_that_crashes_two_processes_in_the_same_write_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(LmdbEngine, "batch", lambda *_: sys.exit())
    for _ in range(2):
        with closing(open_engine("lmdb", tmp_path)) as engine, pytest.raises(SystemExit):
            engine.put(KEY, b"value")
    with pytest.raises(EngineError, match="checksum"):
        open_engine("lmdb", tmp_path)


def test_an_lmdb_without_checksums_opens_and_gets_them(tmp_path):
    with closing(LmdbEngine(tmp_path)) as engine:
        engine.batch(ACCOUNTS.items())
    with closing(open_engine("lmdb", tmp_path)) as engine:
        assert dict(engine.scan(b"", b"z")) == ACCOUNTS
        engine.flush()
    overwrite(tmp_path, *CHANGES["value"])
    with pytest.raises(EngineError, match="checksum"):
        open_engine("lmdb", tmp_path)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_damage_in_a_stopped_engine_is_named_and_no_file_changes(name, tmp_path):
    config = ClusterSpec("one", tmp_path, 1, engine=name).node_config(1, tmp_path)
    config.data_dir.mkdir()
    with closing(EngineDirectory(config, 0, print)) as disk:
        disk.engine.batch(ACCOUNTS.items())
        disk.trust()
    before = contents(tmp_path)
    assert engine_damage(name, config.data_dir) == []
    assert contents(tmp_path) == before
    overwrite(tmp_path, *CHANGES["value"])
    (damage,) = engine_damage(name, config.data_dir)
    assert damage.startswith(str(config.data_dir / "engine" / "0"))


@pytest.mark.process
@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("fault", ["stop", "kill"])
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_a_node_rebuilds_an_engine_in_which_one_byte_changed(name, fault, home):
    spec = ClusterSpec("one", home / "data", 1, engine=name)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put_many(ACCOUNTS.items(), WAIT_S)
        client.put(b"later", b"batch", WAIT_S)
        cluster.act(fault, "n1")
        overwrite(spec.node_dir(1) / "engine", *CHANGES["value"])
        cluster.act("start", "n1")
        assert client.get(KEY, WAIT_S).item.value == ACCOUNTS[KEY]
    assert (
        "is being rebuilt from the snapshot and the log"
        in (spec.node_dir(1) / "node.log").read_text()
    )
