"""The tools that read a cluster's files, while its nodes hold acknowledged writes in memory."""

import os

import pytest

from cluster.client.dlog.transactional import TransactionalProducer
from cluster.emulator.spec import load_spec
from node.dlog.quorums import Replication
from tests.cluster.services.backup.restored import ask, consumed, started
from tests.support.commands import call_raftdeck
from tests.support.dlog import launched, numbered, read, write

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


def test_a_backup_has_everything_that_was_acknowledged_without_syncs(home):
    with launched(home, dlog_groups=1, power_loss=True) as (cluster, admin):
        for name, partitions in (("read", 1), ("bank", 1), ("log", 3)):
            admin.create(name, partitions)
        cluster.tune(sync="off", unsafe=True)
        write(admin, numbered(0, 2), "read")
        consumed(admin, "read")
        with TransactionalProducer(admin.endpoints, "bank") as bank, bank.transaction():
            bank.send("bank", b"7")
        admin.map.put(b"key", b"value")
        write(admin, numbered(0, 30))
        assert ask("snapshot", "save", home / "backup", "-c", home / "data")["not_kept"] == []
    ask("snapshot", "restore", home / "backup", "--data", home / "new", "-n", 1)
    with started(home / "new") as (_, admin):
        assert (sorted(read(admin)), read(admin, "bank")) == (list(range(30)), [7])
        assert admin.map.get(b"key").item.value == b"value"
        write(admin, numbered(2, 3), "read")
        assert consumed(admin, "read") == [b"2"]


def test_a_backup_fails_if_the_only_copy_cannot_be_synced(home):
    with launched(home, dlog_groups=1, power_loss=True) as (cluster, admin):
        admin.create("log", nodes=(3,), replication=Replication(1, 1))
        cluster.tune(sync="off", unsafe=True)
        write(admin, numbered(0, 3))
        cluster.node.pause("n3")
        words = "snapshot", "save", home / "backup", "-c", home / "data"
        code, out, error = call_raftdeck(*words, "--timeout", 2)
        if code:  # otherwise a checkpoint came before the pause
            assert ("syncs are off" in error, (home / "backup").exists()) == (True, False), error
            cluster.node.resume("n3")
            _, out, _ = call_raftdeck(*words)
        assert "log log: 3 records" in out


def test_check_says_that_it_cannot_read_unsynced_writes(home):
    with launched(home, power_loss=True) as (cluster, admin):
        assert ask("check", home / "data")["warnings"] == []
        cluster.tune(sync="off", unsafe=True)
        admin.map.put_many((b"%d" % n, b"") for n in range(100))
        assert "syncs are off" in ask("check", home / "data")["warnings"][0]


def test_backup_restore_and_recover_sync_every_file_and_name(home, monkeypatch):
    synced = set()

    def noting(real):
        def sync(descriptor):
            real(descriptor)
            synced.add(os.fstat(descriptor).st_ino)

        return sync

    def assert_synced(place, *parents):
        paths = [place, *parents, *(x for x in place.rglob("*") if x.name != "LOCK")]
        assert [x for x in paths if x.stat().st_ino not in synced] == []
        synced.clear()

    with launched(home, 1, dlog_groups=1) as (_, admin):
        admin.create("log")
        write(admin, numbered(0, 3))
        for name in ("fsync", "fdatasync"):
            monkeypatch.setattr(os, name, noting(getattr(os, name)))
        ask("snapshot", "save", home / "backup", "-c", home / "data")
    assert_synced(home / "backup", home)
    new = home / "not" / "yet" / "new"
    ask("snapshot", "restore", home / "backup", "--data", new, "-n", 2)
    assert_synced(new, home / "not" / "yet", home / "not", home)
    load_spec(new).node_dir(2).rename(home / "lost")
    ask("recover", new, "--yes")
    assert_synced(new, new.parent)


def test_recovery_names_the_first_revision_that_no_snapshot_proves(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        proven = admin.map.put(b"key", b"saved").revision
        ask("snapshot", "save", home / "backup", "-c", home / "data")
        survivor = cluster.frame().leader()
        last = admin.map.put(b"key", b"later").revision
    for node in {1, 2, 3} - {survivor}:
        cluster.spec.node_dir(node).rename(home / f"lost{node}")
    assert f"revisions from {proven + 1} on" in call_raftdeck("recover", home / "data")[2]
    told = ask("recover", home / "data", "--yes")
    assert told["groups"] == [{"group": 0, "revision": last, "unsure_from": proven + 1}]
