"""A user's test may freeze the time with freezegun. raftdeck's timeouts and timestamps keep following the real time."""

import re
import time

import pytest
from freezegun import freeze_time
from raftdeck import Admin, Consumer, GroupConsumer, Store, TransactionalProducer

from cluster.client.types import NoQuorumError
from cluster.common.exits import WaitTimeoutError
from cluster.testing.fixture import Deck
from tests.support.paths import ROOT
from wal.common.system import clock

IN_THE_USERS_PROCESS = (
    "cluster/testing/chaos/*.py cluster/testing/kinds/built_in/*.py cluster/testing/kinds/program/*.py cluster/testing/kinds/server/*.py"
    " cluster/testing/chaos/scenario/*.py cluster/testing/chaos/plan/*.py cluster/testing/chaos/play/*.py cluster/testing/chaos/evidence/*.py"
    " cluster/testing/chaos/judge/*.py cluster/testing/chaos/report/*.py cluster/testing/fixture.py cluster/testing/crash/*.py"
    " cluster/testing/kinds/server/clients/*.py cluster/testing/chaos/workloads/own/*.py cluster/emulator/knobs/*.py"
    " cluster/kinds/program/find.py cluster/kinds/program/services.py cluster/kinds/program/wasm.py"
    " cluster/kinds/server/*.py cluster/kinds/server/clients/*.py"
    " cluster/testing/check/**/*.py cluster/client/*.py cluster/client/dlog/**/*.py cluster/emulator/local.py"
    " cluster/emulator/supervisor/control.py cluster/emulator/supervisor/sweep_client.py cluster/emulator/supervisor/launch.py cluster/common/*.py node/system/*.py wal/**/*.py"
)


def test_the_clocks_are_those_that_other_processes_read():
    for name in ("monotonic", "monotonic_ns", "time_ns"):
        assert getattr(time, name)() <= getattr(clock, name)() <= getattr(time, name)()


def test_code_in_the_users_process_reads_no_clock_that_can_be_frozen():
    paths = [path for pattern in IN_THE_USERS_PROCESS.split() for path in ROOT.glob(pattern)]
    reads = re.compile(r"\btime\.(monotonic|time)(_ns)?\(")
    found = [str(path) for path in paths if reads.search(path.read_text("utf-8"))]
    assert paths
    assert not found, "use wal.common.system.clock"


@pytest.mark.process
@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("day", ["2001-01-01", "2101-01-01"])
def test_waits_end_and_a_run_passes_while_the_time_is_frozen(home, day):
    with freeze_time(day), Deck(home).cluster(1) as cluster, cluster.client() as client:
        with pytest.raises(WaitTimeoutError):
            cluster.wait_for("down=all", 0.05)
        store, endpoints = Store(client), cluster.endpoints()
        with store.lock(b"a"), pytest.raises(TimeoutError), store.lock(b"a", wait_s=0.05):
            pytest.fail("two holders")
        with Admin(endpoints) as admin:
            admin.create("orders")
        with Consumer(endpoints, "orders") as one, GroupConsumer(endpoints, "orders", "g") as other:
            assert one.poll(0.05) == other.poll(0.05) == []
            with TransactionalProducer(endpoints, "p") as producer, producer.transaction():
                producer.send("orders", b"pizza")
            assert [entry.value for entry in one.poll(60)] == [b"pizza"]
        cluster.node.kill(1)
        with pytest.raises(NoQuorumError):
            client.get(b"a", timeout=0.2)
