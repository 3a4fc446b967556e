"""Large writes over narrow links between real processes."""

from random import Random

import pytest

from cluster import ClusterSpec, LocalCluster
from tests.support.hand import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.long("faults")]
WAIT_S = 60


def test_a_large_put_is_one_entry_and_causes_no_election(home):
    value = Random(1).randbytes(600_000)
    spec = ClusterSpec("narrow", home / "data", 3, **PATIENT)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:

        def end_of_log():
            state = cluster.wait_for("caughtup=all", WAIT_S).node(1).group(0)
            return state.term, state.last

        client.put(b"key", b"small", WAIT_S)
        term, last = end_of_log()
        cluster.net.bandwidth("all", seconds=10 * WAIT_S)
        client.put(b"key", value, WAIT_S)
        assert client.get(b"key", WAIT_S).item.value == value
        assert end_of_log() == (term, last + 1)
