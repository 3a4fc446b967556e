"""The single puts of `bench engines`, and its ledger in Go. tests/node/engines/test_in_nodes.py runs the whole bench."""

from types import SimpleNamespace

import pytest

from cluster.bench.engines.run import _Store, _store
from cluster.bench.engines.worker import Worker, key_of
from node.engines.entries import read_entries


def entries_in(directory):
    """Verify the hash chain. Return the key and size of each put, and whether it ends a batch."""
    entries = read_entries(directory / "entries")
    return [(one.key, len(one.key + one.data), is_last) for one, _, is_last in entries]


SINGLES = [(key_of(-number), 500, True) for number in (1, 2, 3)]


def test_each_single_put_has_a_new_key_and_a_sync_of_its_own(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr("node.engines.ledger.datasync", synced.append)
    worker = Worker("ledger", tmp_path / "ledger")
    worker.insert("3", "500")
    worker._engine.close()
    assert entries_in(tmp_path / "ledger") == SINGLES
    assert len(synced) == 3


@pytest.mark.long(3)
@pytest.mark.badger
def test_the_ledger_in_go_writes_a_chain_that_the_engine_accepts(tmp_path):
    with _store("ledger-go", tmp_path) as store:
        store.grow(80)
        store.insert(3, 500)
        entries = entries_in(tmp_path / "ledger-go")
        assert store.child.ask("probe")["heap_mb"] > 0
    assert [entry[1:] for entry in entries[:100]] == [*99 * [(1024, False)], (1024, True)]
    assert entries[100:] == SINGLES


@pytest.mark.linux
def test_the_wake_ups_of_an_idle_store_do_not_delay_its_measurement(tmp_path, monkeypatch):
    """Go's timers write 8 bytes many times a second. The third look is the first without a real write."""
    counts = iter([0, 1 << 20, (1 << 20) + 16])
    monkeypatch.setattr("cluster.bench.engines.run.written_bytes", lambda _: next(counts))
    monkeypatch.setattr("cluster.bench.engines.run.dirtied_bytes", lambda _: 0)
    monkeypatch.setattr("cluster.bench.engines.run.SETTLED_S", 0)
    monkeypatch.setattr("os.sync", lambda: None)
    assert _Store(SimpleNamespace(pid=0), tmp_path)._written()["kernel"] == (1 << 20) + 16
