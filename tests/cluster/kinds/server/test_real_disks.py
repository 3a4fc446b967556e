"""The laboratory's power cut on a real etcd and a real Kafka, with safe and with unsafe settings."""

import pytest

from cluster.testing.fixture import Deck
from tests.support.servers import servers

pytestmark = [
    pytest.mark.process,
    pytest.mark.tracing,
    pytest.mark.timeout(600),
]
WAIT_S = 180


def lost_in_a_cut(cluster):
    cluster.node.restart("all")  # a clean stop stores the first files of a server that never syncs
    cluster.tune(load=True, rate=200, sync_ms=2)
    cluster.wait_for(lambda frame: frame.load and frame.load.acked > 100, WAIT_S)
    before = cluster.frame().load.audits
    cluster.disk.powercut("all", seconds=1)
    load = cluster.wait_for(
        lambda frame: frame.load.audits > before and not frame.load.is_auditing, WAIT_S
    ).load
    cluster.tune(load=False)
    assert load.lost <= load.acked
    return load.lost


@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("flags", [[], ["--unsafe-no-fsync"]])
def test_etcd_loses_acknowledged_writes_only_without_syncs(home, pinned_etcd, flags):
    with servers(home, "etcd", *flags, nodes=1, power_loss=True) as cluster:
        lost = lost_in_a_cut(cluster)
    assert lost > 100 if flags else lost == 0


@pytest.mark.long(100)
@pytest.mark.parametrize("properties", [{}, {"log.flush.interval.messages": 1}])
def test_kafka_loses_acknowledged_records_only_without_syncs(home, pinned_kafka, properties):
    with Deck(home).kafka(1, real=True, properties=properties, power_loss=True) as cluster:
        lost = lost_in_a_cut(cluster)
    assert lost == 0 if properties else lost > 100
