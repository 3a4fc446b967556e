"""Records whose log is missing from the catalog are named until somebody gives them up."""

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

from cluster.client.dlog.errors import LogError
from cluster.emulator.status import dlog
from node.dlog.catalog import CATALOG_KEY, UNLISTED
from tests.support.commands import call_raftdeck
from tests.support.dlog import WAIT_S, launched, numbered, read, write

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]


def test_no_new_catalog_replaces_a_lost_one_until_its_records_are_forgotten(home):
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 2))
        admin.map.delete(CATALOG_KEY)
        assert "all logs" in dlog.stopped(cluster.wait_for(dlog.unlisted, WAIT_S))[0]
        with pytest.raises(LogError, match="lists no log for them"):
            admin.create("log")
        assert "lists no log" in str(call_raftdeck("dlog", "ls", "-c", home / "data"))
        assert call_raftdeck("dlog", "forget", "-c", home / "data")[0] == 2, "it needs --yes"
        assert call_raftdeck("dlog", "forget", "--yes", "-c", home / "data")[0] == 0
        cluster.wait_for(lambda frame: not dlog.troubles(frame), WAIT_S)
        admin.create("log")
        assert read(admin) == []


def test_an_older_catalog_hides_no_records(home):
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        kept = admin.create("kept")
        write(admin, numbered(0, 1), "kept")
        older = admin.map.get(CATALOG_KEY).item.value
        admin.create("log")
        write(admin, numbered(0, 2))
        whole = admin.map.get(CATALOG_KEY).item.value
        admin.map.put(CATALOG_KEY, older)
        admin.create("later")
        for options, expected in (([], 1), (["--accept-loss"], 0)):
            backup = home / f"backup{expected}"
            for words in (["save", backup, "-c", home / "data"], ["status", backup]):
                code, out, error = call_raftdeck("snapshot", *words, *options)
                assert ("not kept: 2 records" in out, "intact" in out) == (True, False), out
                assert (code, "--accept-loss" in error) == (expected, not options)
        assert call_raftdeck("snapshot", "status", backup, "--json")[0] == 1
        cluster.node.restart("n1")
        cluster.wait_for(lambda frame: UNLISTED in dlog.troubles(frame), WAIT_S)
        code, _, error = call_raftdeck("node", "replace", "n1", "-c", home / "data")
        assert (code, UNLISTED in error) == (6, True)
        admin.forget([kept.partitions[0].id])
        assert read(admin, "kept") == [0], "a listed partition is never forgotten"
        admin.map.put(CATALOG_KEY, whole)
        assert read(admin) == [0, 1]
        assert not dlog.troubles(cluster.frame())


def test_forgetting_the_records_of_an_overwritten_catalog_lets_logs_be_created(home):
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 2))
        admin.map.put(CATALOG_KEY, b"mine")
        admin.forget(dlog.unlisted(cluster.wait_for(dlog.unlisted, WAIT_S)))
        admin.create("log")
        assert read(admin) == []
        admin.map.put(CATALOG_KEY, b"mine, and no record is left")
        cluster.wait_for(lambda frame: not dlog.unlisted(frame), WAIT_S)
        assert call_raftdeck("dlog", "forget", "--yes", "-c", home / "data")[0] == 0
        assert not admin.logs()


def test_etcds_clients_get_no_backup_that_lacks_records(home):
    with launched(home, 1, dlog_groups=1, etcd=True, etcd_port=0) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 2))
        with grpc.insecure_channel(cluster.etcd_endpoints()[1]) as channel:
            snapshot = stubs.MaintenanceStub(channel).Snapshot
            assert list(snapshot(pb.SnapshotRequest(), timeout=WAIT_S))
            admin.map.delete(CATALOG_KEY)
            with pytest.raises(grpc.RpcError, match=r"(?s)DATA_LOSS.*2 records.*--accept-loss"):
                next(snapshot(pb.SnapshotRequest(), timeout=WAIT_S))
