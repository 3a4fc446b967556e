"""A program exits, whenever it closes its objects. The tests of `wal` cover that package."""

import subprocess
import sys
from pathlib import Path

import pytest
import raftdeck

from cluster.common.files.paths import list_runs
from dashboard.public._exports import HOMES
from node.dlog.quorums import Replication
from tests.support.dlog import launched
from tests.support.waiting import until

PROGRAM = Path(__file__).with_name("exiting_program.py")
NAMES = (
    "Stage", "Deck", "LocalCluster", "FrameStream", "GuestClient", "Warehouse", "Client", "AsyncClient",
    "Store.lease", "Store.lock", "Store.watch", "Percolator", "Admin", "Consumer", "GroupConsumer",
    "TransactionalProducer", "AsyncAdmin", "AsyncProducer", "AsyncConsumer", "Producer", "ExploredBlock",
    "last words",
)  # fmt: skip
OF_RUNS = {"Deck", "ExploredBlock", "Stage"}
"""They evaluate a run when they end, which needs imports."""


@pytest.fixture(scope="module")
def place(module_home):
    with launched(module_home, dlog_groups=1) as (cluster, admin), launched(module_home / "stage"):
        admin.create("log")
        admin.create("stuck", replication=Replication(3, 3))
        cluster.node.kill("n2")
        yield module_home


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("how", ["del", "generator", "atexit", "never"])
def test_a_program_exits_while_its_objects_are_open(place, how):
    command = [sys.executable, "-P", PROGRAM, how, place, *NAMES]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout[-200:] + done.stderr
    outcomes = dict(line.split("\t") for line in done.stdout.splitlines() if "\t" in line)
    assert outcomes.keys() == (set() if how == "never" else set(NAMES)), done.stderr
    failed = {name: text for name, text in outcomes.items() if text != "closed"}
    assert failed.keys() <= OF_RUNS, "only these cannot finish their work so late"
    until(lambda: sum(run.alive for run in list_runs()) == 2)


@pytest.mark.long(30)
def test_the_program_opens_every_public_class_that_can_be_closed():
    ours = (name for name, (module, _) in HOMES.items() if not module.startswith("wal."))
    ways = {"close", "__exit__", "__aexit__"}
    assert {name for name in ours if ways & set(dir(getattr(raftdeck, name)))} <= set(NAMES)
