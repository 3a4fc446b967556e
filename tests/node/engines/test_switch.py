"""A node that starts with another engine, and ledgers that begin anew."""

from contextlib import closing
from struct import pack
from unittest.mock import Mock

import pytest

from node.config import NodeConfig
from node.engines.directory import EngineDirectory, is_trusted
from node.engines.ledger import CheckedLedger
from node.engines.switch import clear_other_engines
from node.engines.verify import engine_damage
from node.kv import commands
from node.kv.machine import KeyValueMachine
from node.ports import SnapshotError
from node.raft.types import BatchMeta
from node.wire.client import WireError, _check_entries


def config_of(path, engine):
    path.mkdir(exist_ok=True)
    return NodeConfig("0" * 32, "test", 1, (1,), path, path, engine=engine)


def opened(path, engine):
    disk = EngineDirectory(config_of(path, engine), 0, lambda _: None)
    disk.trust()
    return disk


def leave_files(path, engine):
    with closing(opened(path, engine)) as disk:
        disk.engine.put(b"key", b"value")


def test_the_old_files_stay_trusted_if_the_snapshot_is_damaged(tmp_path):
    refuse = Mock(side_effect=SnapshotError("snap/0", "bad chunk"))
    leave_files(tmp_path, "lmdb")
    with pytest.raises(SnapshotError):
        clear_other_engines(config_of(tmp_path, "ledger"), refuse, print)
    with closing(opened(tmp_path, "lmdb")) as disk:
        assert disk.engine.get(b"key") == b"value"


def test_each_ledger_that_a_node_leaves_is_kept_and_other_files_are_removed(tmp_path):
    for engine in ("ledger", "ledger", "lmdb"):
        leave_files(tmp_path, engine)
        clear_other_engines(config_of(tmp_path, "memory"), int, print)
        assert not is_trusted(tmp_path / "engine/0")
    kept = sorted(x for x in (tmp_path / "engine").iterdir() if x.is_dir())
    assert [(x.name, CheckedLedger(x).tree.size) for x in kept] == [
        ("0.ended-1", 1),
        ("0.ended-2", 1),
    ]


def test_a_check_does_not_read_the_files_of_another_engine_as_damage(tmp_path):
    leave_files(tmp_path, "ledger")
    assert engine_damage("lmdb", tmp_path) == []


ENTRIES = (
    commands.encode_open_session(),
    commands.encode_open_session(),
    *(
        commands.encode(commands.put(b"k%d" % (n % 3), b"%d" % n), 1 + n % 2, n, 1)
        for n in range(1, 9)
    ),
    commands.encode_ledger_start(),
    commands.encode(commands.put(b"later", b""), 1, 9, 1),
)


def apply(machine, first, last):
    for index, entry in enumerate(ENTRIES[first:last], first + 1):
        machine.apply(BatchMeta(1, index, 1, 0), 10 * index, pack("<I", len(entry)) + entry)


def test_ledgers_from_snapshots_at_different_indexes_are_equal_after_the_starting_entry(tmp_path):
    plain, roots = KeyValueMachine(), set()
    apply(plain, 0, len(ENTRIES))
    for index in (1, 5, 10):
        apply(before := KeyValueMachine(), 0, index)
        frozen = before.freeze()
        with closing(opened(tmp_path / str(index), "ledger")) as disk:
            machine = KeyValueMachine.restore(
                iter(lambda x=frozen: x.next_chunk(99), None), disk=disk
            )
            apply(machine, index, len(ENTRIES))
            assert machine.digest() == plain.digest()
        tree = CheckedLedger(tmp_path / str(index) / "engine/0").tree
        roots.add(tree.root(tree.size))
    assert len(roots) == 1


def test_the_starting_entry_has_no_effect_beside_a_clients_other_entries(tmp_path):
    entries = commands.encode_open_session(), commands.encode_ledger_start()
    with closing(opened(tmp_path, "ledger")) as disk:
        apply(machine := KeyValueMachine(disk=disk), 0, 10)
        size, root = disk.engine.tree.size, disk.engine.tree.root(disk.engine.tree.size)
        machine.apply(
            BatchMeta(1, 11, 2, 0), 110, pack("<2I", *map(len, entries)) + b"".join(entries)
        )
        assert disk.engine.tree.size > size
        assert disk.engine.tree.root(size) == root


def test_a_node_refuses_the_starting_entry_from_a_client():
    entry = commands.encode_ledger_start()
    with pytest.raises(WireError, match="only the cluster itself"):
        _check_entries(1, pack("<I", len(entry)) + entry)
