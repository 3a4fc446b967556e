"""The shipped recipe, the reader and the load, on the real etcd."""

import contextlib

import pytest

from cluster.client.etcd import Gateway
from cluster.client.types import ClientError
from cluster.emulator.load.audit import key_of
from cluster.emulator.load.etcd import EtcdTarget
from tests.support.commands import call_raftdeck
from tests.support.servers import servers

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


def gateway(cluster):
    return Gateway([int(x.split(":")[1]) for x in cluster.etcd_endpoints().values()], timeout_s=30)


def test_frames_follow_etcd_through_load_failover_and_a_second_up(home, pinned_etcd):
    with servers(home, "etcd") as cluster:
        gateway(cluster).put(b"colour", b"blue")
        assert "tune --load on" in call_raftdeck("load", "--cluster", cluster.spec.name).stderr
        cluster.tune(load=True, rate=100)
        cluster.wait_for(lambda frame: frame.load and frame.load.acked > 100, 60)
        frame = cluster.wait_for(
            lambda frame: all(
                x.rates
                and x.rates.entries_per_fsync
                and (x.figure("commit") or 0) > 100
                and x.snapshot.wal.bytes_written > 100 * 1024
                for x in frame.nodes
            ),
            60,
        )
        (old,) = cluster.node.kill("leader").nodes
        after = cluster.wait_for("leader=1,healthy=2", 60)
        new, term = after.leader(), frame.node(old).figure("term")
        # etcd reports the new term only when it has applied an entry of that term.
        cluster.wait_for(lambda frame: (frame.node(new).figure("term") or 0) > term, 60)
        load = cluster.wait_for(lambda frame: frame.load.acked > after.load.acked + 100, 60).load
        assert load.lost == 0
        cluster.tune(load=False)
        cluster.node.kill("all")
        assert "it may need other nodes" in cluster.node.start("n1").notes[0]
        cluster.node.start("down")
        cluster.wait_ready(90)
    with servers(home, pinned_etcd) as cluster:
        assert gateway(cluster).get(b"colour").item.value == b"blue"


def test_the_load_compacts_the_history_and_keeps_the_versions(home, pinned_etcd, monkeypatch):
    monkeypatch.setattr("cluster.emulator.load.etcd.HISTORY_BYTES", 1)
    with (
        servers(home, "etcd", nodes=1) as cluster,
        contextlib.closing(EtcdTarget([cluster.etcd_endpoints()[1]])) as target,
    ):
        first, *_ = [target.put_nowait(key_of(0), b"%d" % n, 30).result() for n in range(3)]
        item, absent = target.read([key_of(0), key_of(1)])
        assert (item.value, item.version, item.create_revision, absent) == (
            b"2",
            3,
            first.revision,
            None,
        )
        with pytest.raises(ClientError, match="has been compacted"):
            target._call(
                cluster.etcd_endpoints()[1], "kv/range", {"key": "YQ==", "revision": first.revision}
            )


def test_the_load_stops_rather_than_compact_the_history_of_a_user(home, pinned_etcd, monkeypatch):
    monkeypatch.setattr("cluster.emulator.load.etcd.HISTORY_BYTES", 1)
    with (
        servers(home, "etcd", f"--quota-backend-bytes={32 << 20}", nodes=1) as cluster,
        contextlib.closing(EtcdTarget([address := cluster.etcd_endpoints()[1]])) as target,
    ):
        first, _ = (gateway(cluster).put(b"a", value) for value in (b"old", b"new"))
        puts = (target.put_nowait(key_of(0), bytes(1 << 18), 30) for _ in range(200))
        assert any("half of etcd's quota" in str(put.exception()) for put in puts)
        with pytest.raises(ClientError, match="half of etcd's quota"):
            target.read([key_of(0)])
        assert target._call(address, "kv/range", {"key": "YQ==", "revision": first.revision})["kvs"]
        newest = gateway(cluster).put(b"a", b"").revision
        target._call(address, "kv/compaction", {"revision": newest, "physical": True}, 60)
        target._call(address, "maintenance/defragment", {}, 60)
        assert target.read([key_of(0)])[0].version > 1
        assert target.put_nowait(key_of(0), b"", 30).result().revision > newest


def test_a_wrong_flag_is_shown_above_etcds_usage_text(pinned_etcd):
    done = call_raftdeck("up", "-d", "--server", "etcd", "--etcd-port", 0, "--", "--colour")
    assert done.returncode == 1
    assert "flag provided but not defined: -colour" in done.stderr


def test_etcd_is_not_ready_while_it_has_an_alarm(home, pinned_etcd):
    with servers(home, "etcd", "--quota-backend-bytes=100000", nodes=1) as cluster:
        with pytest.raises(ClientError):
            gateway(cluster).put(b"large", bytes(200_000))
        frame = cluster.wait_for(lambda x: "NOSPACE" in x.node(1).server.problem, 60)
        assert (frame.leader(), frame.healthy()) == (1, ())


@pytest.mark.long(3)
def test_on_a_narrow_card_the_load_reads_no_values_but_settles_unknown_puts(home, pinned_etcd):
    keys = [*map(key_of, range(4))]
    with (
        servers(home, "etcd", nodes=1) as cluster,
        contextlib.closing(
            EtcdTarget([cluster.etcd_endpoints()[1]], run_dir=cluster.run_dir)
        ) as target,
    ):
        for key in keys[:3]:
            target.put_nowait(key, b"serial-1" + bytes(100 * (key != keys[0])), 30).result()
        cluster.tune(nic="100kB/s")
        target._unanswered = {keys[0]: b"serial-1", keys[1]: b"serial-2", keys[3]: b"serial-1"}
        target._read_at_s = 0
        found = [x and (x.value, x.version) for x in target.read(keys)]
        assert found == [(b"serial-1", 1), (b"", 1), (b"", 1), None]
