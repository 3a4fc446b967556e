"""The cluster's own load with records, on a real cluster."""

import pytest

from cluster.client.dlog.admin import Admin
from cluster.common.exits import UsageError
from cluster.emulator.knobs.records import LOG
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status import dlog
from dashboard.screen import log_verbs
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture
def cluster(tmp_path):
    policy = SyncPolicy(segment_bytes=4 << 20, fill_step_bytes=256 << 10)
    spec = ClusterSpec("records", tmp_path / "data", nodes=4, wal=policy, power_loss=True)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(60)
        running.tune(rate=200, value_bytes=16, load_type="records", load=True)
        yield running


def write(cluster, count=50):
    goal = cluster.frame().load.acked + count
    return cluster.wait_for(lambda x: x.load.acked >= goal and not x.load.is_auditing, 120).load


def test_the_log_follows_the_knobs_and_the_palette_and_goes_with_the_records(cluster):
    with pytest.raises(UsageError, match="need 4 nodes, not 3"):
        cluster.tune(nodes=3, coordinator=True)
    cluster.tune(partitions=2, write_quorum=3, copysets="record", coordinator=True)
    write(cluster)
    rows = dlog.partitions(
        cluster.wait_for(lambda x: [y.phase for y in dlog.partitions(x)] == ["active"] * 2, 60)
    )
    assert [(x.quorums, x.copysets, x.sequencer in x.nodes) for x in rows] == [
        ((3, 3, 1), "record", False)
    ] * 2
    told = [log_verbs._change(verb, "", [], cluster) for verb in ("merge", "split", "seal")]
    assert told[:2] == [
        f"merged partitions 0 and 1 of {LOG} into 2",
        f"split partition 2 of {LOG} into 3 and 4",
    ]
    write(cluster)
    with Admin(cluster.endpoints(), 60) as admin:
        admin.remove(LOG)
        write(cluster, 200)
        cluster.tune(load=False)
        cluster.tune(load_type="keys")
        assert admin.logs() == ()
    assert cluster.frame().load.lost == 0


def test_a_power_cut_loses_no_record_with_syncs_and_without_them_what_the_log_lacks(cluster):
    def cut_power():
        write(cluster)
        audits = cluster.frame().load.audits
        cluster.disk.powercut("all")
        cluster.node.start("all")
        cluster.wait_for(lambda x: x.load.audits > audits, 120)
        return write(cluster).lost

    assert cut_power() == 0
    cluster.tune(sync="off", unsafe=True)
    # A checkpoint syncs the records once a second, so a cut may find none that is not synced.
    cut_power()
    cluster.tune(load=False, sync="group")
    with Admin(cluster.endpoints(), 60) as admin:

        def is_counted(frame):
            return frame.load.acked - frame.load.lost == admin.offsets(LOG)[0].stop

        cluster.wait_for(is_counted, 60, "acknowledged minus lost records differ from the log")
