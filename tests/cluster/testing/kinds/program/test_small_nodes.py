"""For each workload, a correct small node passes and a wrong one fails, as real processes."""

import json
import sys
from pathlib import Path

import pytest

from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from dashboard.cli.main import main
from tests.support.paths import GUEST_NODES

pytestmark = pytest.mark.process

NODES = GUEST_NODES
COMMON = "--seed 1 --node-count 3 --concurrency 2n --time-limit 2 --rate 100 --settle 1 --latency 5"
JUDGES = {
    "echo": "echo",
    "unique-ids": "unique-ids",
    "broadcast": "eventual-set",
    "g-set": "eventual-set",
    "g-counter": "eventual-counter",
    "pn-counter": "eventual-counter",
    "lin-kv": "linearizable",
    "kafka": "kafka",
    "txn-list-append": "list-append",
    "txn-rw-register": "rw-register",
}


@pytest.fixture
def objections(tmp_path, capsys):
    """Run `raftdeck test`. Return the verdicts other than pass, by check; `raftdeck check` must agree."""

    def run(flags, program, *arguments):
        options = ["--json", "--out", str(tmp_path), "--bin", program, *f"{COMMON} {flags}".split()]
        code = main(["test", *options, "--", *map(str, arguments)])
        (document,) = json.loads(capsys.readouterr().out)["runs"]
        assert main(["check", str(Path(document["report"]).parent)]) == code
        print(*(f"{x['name']}: {x['reason']}" for x in document["checks"]), sep="\n")
        return {x["name"]: x["verdict"] for x in document["checks"] if x["verdict"] != "pass"}

    return run


@pytest.mark.long(3)
@pytest.mark.parametrize("flaw", ["correct", "wrong"])
@pytest.mark.parametrize("name", GUEST_WORKLOADS)
def test_a_node_in_python(objections, name, flaw):
    found = objections(f"-w {name} --topology line", sys.executable, NODES / "small.py", name, flaw)
    assert found == ({JUDGES[name]: "fail"} if flaw == "wrong" else {})


@pytest.mark.long(30)
@pytest.mark.needs("node")
@pytest.mark.parametrize("flaw", ["correct", "wrong"])
def test_a_node_in_javascript_under_partitions(objections, flaw):
    flags = (
        "-w broadcast --nemesis partition --nemesis-interval 1 --time-limit 3 --availability total"
    )
    found = objections(flags, str(NODES / "broadcast.js"), flaw)
    assert found == ({"eventual-set": "fail"} if flaw == "wrong" else {})
