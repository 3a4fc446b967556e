"""Sync policies on real processes: what the kernel sees, and what a power cut leaves."""

import json
import os
import re
import signal
import subprocess

import pytest

from cluster.bench.clusters import launched
from cluster.client.api import Client
from cluster.client.types import FOLLOWER
from cluster.common.exits import UnavailableError
from dashboard.cli.main import main

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
WAIT_S = 60


def logs(frame):
    return [node.snapshot.wal for node in frame.nodes]


def settled(cluster, revision=0):
    """A frame has the earlier status of a node that answers late, so agreement alone may precede a write."""

    def is_stored(frame):
        statuses = [node.snapshot for node in frame.nodes if node.snapshot]
        rows = [group for x in statuses if x.map.revision >= revision for group in x.groups]
        return (
            len(rows) == 3 and len({n for x in rows for n in (x.last, x.durable, x.applied)}) == 1
        )

    return cluster.wait_for(is_stored, WAIT_S)


def write(cluster, prefix, count):
    with Client(cluster.endpoints(), WAIT_S) as client:
        outcomes = client.put_many([(b"%s%d" % (prefix, number), b"v") for number in range(count)])
    return settled(cluster, max(outcome.revision for outcome in outcomes))


def kept(cluster, *keys):
    """Return the keys that each node has."""
    write(cluster, b"later", 1)
    with Client(cluster.endpoints(), WAIT_S) as client:
        return [
            [key for key in keys if client.get(key, mode=FOLLOWER, node=n).item] for n in (1, 2, 3)
        ]


@pytest.mark.needs("strace")
def test_strace_counts_the_fsyncs_that_frames_show(tmp_path):
    with launched(tmp_path / "c") as cluster:
        for knobs, size in (({"sync": "naive"}, 1), ({"sync": "group", "batch": 10}, 10)):
            cluster.tune(sync_ms=4, **knobs)
            before, trace = write(cluster, b"first", 1), tmp_path / "trace"
            pids = [f"-p{node.snapshot.pid}" for node in before.nodes]
            command = ["strace", "-f", "-y", "-e", "trace=fsync,fdatasync", "-o", trace, *pids]
            with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
                try:
                    if not all("attached" in strace.stderr.readline() for _ in pids):
                        pytest.skip("no tracing: strace may not attach to a process")
                    after = write(cluster, b"k", 150 * size)
                finally:
                    strace.send_signal(signal.SIGINT)
                    strace.communicate()
            for node, (old, new) in enumerate(zip(logs(before), logs(after), strict=True), 1):
                seen = len(re.findall(rf"sync\(\d+<[^>]*/n{node}\b", trace.read_text()))
                assert new.fsyncs - old.fsyncs == pytest.approx(seen, rel=0.05)
                assert new.entries - old.entries == pytest.approx(seen * size, rel=0.1)
                assert new.fsync_p50_ns > 3_900_000


def test_a_power_cut_loses_only_writes_since_syncs_were_last_on(tmp_path):
    with launched(
        tmp_path / "c", power_loss=True, election_ms_min=1000, election_ms_max=2000
    ) as cluster:
        cluster.tune(sync="off", sync_ms=1, unsafe=True)
        assert all(log.unsynced_bytes for log in logs(write(cluster, b"kept", 10)))
        cluster.tune(sync="group")
        assert not any(log.unsynced_bytes for log in logs(cluster.frame()))
        cluster.tune(sync="off", unsafe=True)
        write(cluster, b"lost", 10)
        cluster.node.kill("all")
        cluster.node.start("all")
        assert kept(cluster, b"kept9", b"lost9") == [[b"kept9"]] * 3
        for log in logs(cluster.frame()):
            assert (log.policy, log.sync_delay_us) == ("commit=buffered", 1000)


@pytest.mark.long(3, core=["ledger"])
@pytest.mark.parametrize("engine", ["memory", "ledger"])
def test_a_survivor_forgets_the_writes_that_the_majority_has_lost(tmp_path, engine):
    timers = {"election_ms_min": 1000, "election_ms_max": 2000}
    with launched(tmp_path / "c", power_loss=True, engine=engine, **timers) as cluster:
        write(cluster, b"kept", 1)
        cluster.tune(sync="off", unsafe=True)
        write(cluster, b"lost", 10)
        cluster.node.pause("n1")
        cluster.node.kill("n2,n3")
        cluster.node.start("n2,n3")
        with Client(cluster.endpoints(), WAIT_S) as client:
            client.put(b"new", b"v")
        cluster.node.resume("n1")
        assert kept(cluster, b"kept0", b"lost9", b"new") == [[b"kept0", b"new"]] * 3
        assert logs(cluster.frame())[0].policy == "commit=buffered"


@pytest.mark.long(10, core=True)
def test_with_syncs_on_a_survivor_stops_and_keeps_the_writes_that_the_majority_has_lost(tmp_path):
    timers = {"election_ms_min": 1000, "election_ms_max": 2000}
    with launched(tmp_path / "c", power_loss=True, **timers) as cluster:
        cluster.tune(sync="off", unsafe=True)
        write(cluster, b"last copy", 1)
        cluster.node.kill("n2,n3")
        with pytest.raises(UnavailableError, match="NOT DURABLE yet"):
            cluster.tune(sync="group")  # n1 syncs, but it is no quorum
        cluster.net.isolate("n1", seconds=600)
        cluster.node.start("n2,n3")
        with Client(cluster.endpoints(), WAIT_S) as client:
            client.put(b"new", b"v")
        cluster.net.heal("all")
        cluster.wait_for(lambda frame: not frame.node(1).process.state.alive, WAIT_S)
        [crash] = [event for event in cluster.events() if event.kind == "crashed"]
        assert "the cluster has lost entry" in crash.text
        assert crash.effect.startswith("exit 65")
        segments = (cluster.spec.data_dir / "n1" / "wal").glob("*.wal")
        assert any(b"last copy" in path.read_bytes() for path in segments)


def test_the_bench_measures_each_policy(tmp_path, capfd):
    main(
        ["bench", "policies", "--rounds", "1", "--seconds", "1", "--data", str(tmp_path), "--json"]
    )
    document = json.loads(capfd.readouterr().out)
    assert [row["case"] for row in document["rows"]] == ["naive", "batch 10", "group"]
    assert document["rows"][0]["entries_per_fsync"] < document["rows"][2]["entries_per_fsync"]
    assert document["ratios"][0]["goal"] == 75


def test_a_change_waits_for_a_node_that_was_just_thawed_from_outside(tmp_path):
    with launched(tmp_path / "c") as cluster:
        pid = settled(cluster).node(1).snapshot.pid
        cluster.node.pause("n1")
        os.kill(pid, signal.SIGCONT)
        cluster.tune(batch=10)
        assert "thawed" in [event.kind for event in cluster.events()]
        cluster.wait_for(lambda x: {log.policy for log in logs(x)} == {"gather_records=10"}, WAIT_S)
