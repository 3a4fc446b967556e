"""The shipped recipes of etcd and Kafka on the packet switch."""

import psutil
import pytest

from cluster.testing.fixture import Deck, VerdictError
from tests.support.packets import needs_packets

pytestmark = [pytest.mark.process, pytest.mark.long(30), needs_packets]
ON_ETCD = "lossy-links", "power-cut-partition", "random", "wire-bitflip"


@pytest.mark.parametrize(
    ("server", "name"),
    [*(("etcd", x) for x in ON_ETCD), ("kafka", "one-way-leader")],
)
def test_a_scenario_passes_on_packets(server, name, home, call, request):
    request.getfixturevalue(f"pinned_{server}")
    words = "--server", server, "--network", "packets"
    code, out, err = call("test", name, *words, "--seed", 1, "--out", home)
    assert code == 0, out + err
    (script,) = home.glob("*/repro.sh")
    assert script.read_text().endswith(f" {' '.join(words)}\n")
    assert call("check", script.parent)[0] == 0


def test_a_run_whose_switch_is_killed_accuses_nobody(pinned_etcd, home):
    def run():
        with Deck(home / "runs").etcd(3, real=True, network="packets", workload="set") as cluster:
            children = psutil.Process(cluster.supervisor_pid).children()
            next(x for x in children if "cluster.external.switch" in x.cmdline()).kill()
            cluster.wait_for(lambda frame: not any(x.process.state.alive for x in frame.nodes), 60)

    with pytest.raises(VerdictError, match=r"(?s)unknown.*packet switch ended during the run"):
        run()
