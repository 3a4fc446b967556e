"""Engines on a disk without a free byte. A limit on the size of files makes the real writes fail."""

import resource
from contextlib import closing, contextmanager, nullcontext
from types import SimpleNamespace

import pytest

from node.config import DISK_ENGINES, NodeConfig
from node.engines import overflow
from node.engines.directory import EngineDirectory
from node.engines.ledger import CheckedLedger, LedgerEngine
from node.engines.protocol import EngineError

ITEMS = {b"%04d" % n: b"v" * 100 for n in range(600)}
LEFT = {key: ITEMS[key] for key in list(ITEMS)[300:]} | {b"0400": b"short"}


@contextmanager
def full_disk():
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(overflow.shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
        patch.setattr(overflow, "RETRY_S", 0)
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def opened(path, name):
    config = NodeConfig("0" * 32, "test", 1, (1,), path, path, engine=name)
    disk = EngineDirectory(config, 0, lambda _: None)
    disk.trust()
    return disk


def filled(path, name):
    disk = opened(path, name)
    disk.engine.batch(ITEMS.items())
    return disk


def shrink(engine):
    for key in list(ITEMS)[:300]:
        engine.delete(key)
    engine.put(b"0400", b"short")


def content(engine):
    """What a scan finds. Gets and a snapshot must agree with it."""
    rows = list(engine.scan(b"", b"\xff"))
    assert rows == [(key, value) for key in ITEMS if (value := engine.get(key))]
    replayed = {key: value for key, value, _ in engine.snapshot()}
    assert {key: value for key, value in replayed.items() if value} == dict(rows)
    return dict(rows)


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_deletes_and_reads_go_on_and_a_stop_leaves_the_older_state_whole(name, tmp_path):
    disk = filled(tmp_path, name)
    with full_disk():
        shrink(disk.engine)
        assert disk.engine.is_behind
        assert content(disk.engine) == LEFT
        disk.close()
    with closing(opened(tmp_path, name)) as disk:
        assert content(disk.engine) == ITEMS


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_an_engine_is_rebuilt_on_a_full_disk_and_written_when_there_is_space(name, tmp_path):
    with closing(opened(tmp_path, name)) as disk:
        disk.distrust()
    with full_disk():
        disk = filled(tmp_path, name)
        shrink(disk.engine)
        assert content(disk.engine) == LEFT
    reader = disk.engine.snapshot()
    rows = [next(reader)]
    disk.engine.delete(b"0599")
    assert not disk.engine.is_behind
    assert (b"0599", ITEMS[b"0599"], 0) in [*rows, *reader]
    disk.close()
    with closing(opened(tmp_path, name)) as disk:
        assert content(disk.engine) | {b"0599": ITEMS[b"0599"]} == LEFT
        assert disk.engine.get(b"0599") is None


def test_the_proofs_of_a_ledger_cover_the_entries_that_wait(tmp_path):
    (tmp_path / "roomy").mkdir()
    with closing(LedgerEngine(tmp_path / "roomy")) as roomy:
        roomy.batch(ITEMS.items())
        shrink(roomy)
        wanted = roomy.prove(b"0400", 700)
    with closing(filled(tmp_path, "ledger")) as disk, full_disk():
        shrink(disk.engine)
        proof = disk.engine.prove(b"0400", 700)
    assert (proof.head.tree, proof.entry) == (wanted.head.tree, wanted.entry)
    assert CheckedLedger(tmp_path / "engine" / "0").signed.tree == wanted.head.tree


def test_the_backlog_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(overflow, "BACKLOG_BYTES_MAX", 100)
    with (
        closing(filled(tmp_path, "lmdb")) as disk,
        full_disk(),
        pytest.raises(EngineError, match=r"the disk is full.*free some space"),
    ):
        shrink(disk.engine)


@pytest.mark.parametrize("end", ["after", "within", "with a backlog"])
def test_files_with_a_part_of_a_large_batch_are_not_trusted(end, tmp_path):
    disk = filled(tmp_path, "lmdb")
    block = disk.incomplete()
    block.__enter__()
    if end == "with a backlog":
        with full_disk():
            shrink(disk.engine)
    if end != "within":
        block.__exit__(None, None, None)
    disk.engine.close()
    with closing(opened(tmp_path, "lmdb")) as disk:
        assert content(disk.engine) == (ITEMS if end == "after" else {})


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_a_stop_directly_after_space_has_returned_is_clean(name, tmp_path):
    """RocksDB refuses writes for some seconds more. Then the log must supply the backlog."""
    disk = filled(tmp_path, name)
    with full_disk():
        shrink(disk.engine)
    disk.engine.put(b"0400", b"short")
    disk.close()
    wanted = ITEMS if name.startswith("rocksdb") else LEFT
    with closing(opened(tmp_path, name)) as disk:
        assert content(disk.engine) == wanted


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("space", [nullcontext, full_disk])
@pytest.mark.parametrize("name", ["lmdb", "rocksdb", "rocksdb-blob", "badger"])
def test_files_of_mostly_dead_data_are_rewritten_once(name, space, tmp_path):
    with closing(filled(tmp_path, name)) as disk:
        disk.engine.put(b"large", bytes(4 << 20))
        assert not disk.shrink(4 << 20)
        with space():
            disk.engine.delete(b"large")
            shrink(disk.engine)
            assert disk.shrink(30_000)
            assert not disk.shrink(30_000)
            files = [path.stat() for path in tmp_path.rglob("*")]
            assert (
                sum(512 * x.st_blocks if name == "badger" else x.st_size for x in files) < 1 << 20
            )
            assert content(disk.engine) == LEFT
    with closing(opened(tmp_path, name)) as disk:
        assert content(disk.engine) == LEFT
