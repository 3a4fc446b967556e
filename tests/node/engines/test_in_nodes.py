"""Engines on disk in real nodes: both ways to start, damage, a state larger than memory, and chaos."""

import json
import os
from contextlib import closing
from dataclasses import replace
from itertools import cycle, product

import psutil
import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.types import Range
from cluster.common.exits import CommandError
from cluster.services.backup.save import newest_file, save
from cluster.testing.chaos.scenario.files import names
from dashboard.cli.main import main
from node.config import DISK_ENGINES
from node.engines.ledger import LedgerEngine
from tests.support.suites import sized

pytestmark = pytest.mark.process

WAIT_S = 60


def rebuilds(spec):
    return (
        (spec.node_dir(1) / "node.log")
        .read_text()
        .count("is being rebuilt from the snapshot and the log")
    )


def garble(spec):
    for path in (spec.node_dir(1) / "engine" / "0").iterdir():
        if path.name != "OWNER":
            path.write_bytes(os.urandom(path.stat().st_size))


@pytest.mark.parametrize(
    "engine",
    ["lmdb", *(pytest.param(x, marks=pytest.mark.long(3, core=True)) for x in [*DISK_ENGINES][1:])],
)
def test_an_engine_continues_after_a_kill_and_is_rebuilt_after_a_power_cut(engine, home):
    """The version of a key counts its puts, so an entry that is applied twice shows."""
    spec, pairs = (
        ClusterSpec("one", home / "data", 1, engine=engine),
        [(b"%d" % n, b"") for n in range(100)],
    )
    for power_loss, fault, version in ((False, "kill", 2), (True, "disk-powercut", 4)):
        with (
            LocalCluster.launch(replace(spec, power_loss=power_loss)) as cluster,
            cluster.client() as client,
        ):
            client.put_many(pairs, WAIT_S)
            save(cluster, home / fault, WAIT_S)
            client.put_many(pairs, WAIT_S)
            cluster.act(fault, "n1")
            if power_loss:
                garble(spec)
            cluster.act("start", "n1")
            assert [item.version for item in client.scan(Range(), WAIT_S)] == [version] * 100
            assert rebuilds(spec) == power_loss


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("engine", DISK_ENGINES)
def test_an_engine_that_was_damaged_while_it_was_closed_is_rebuilt(engine, home):
    spec = ClusterSpec("one", home / "data", 1, engine=engine)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"value", WAIT_S)
        cluster.act("stop", "n1")
        garble(spec)
        assert main(["ledger", "verify"]) == (1 if engine == "ledger" else 2)
        cluster.act("start", "n1")
        assert client.get(b"key", WAIT_S).item is not None
        assert rebuilds(spec) == 1
        assert main(["ledger", "verify"]) != 0, "the damaged ledger is kept, and named"


@pytest.mark.long(30)
@pytest.mark.parametrize("engine", DISK_ENGINES)
def test_a_node_holds_and_saves_more_than_its_memory(engine, home):
    memory_bytes, value = 600 << 20, os.urandom(1 << 16)
    keys = [b"%d" % number for number in range(sized(700 << 20, 2 * memory_bytes) // len(value))]
    with (
        LocalCluster.launch(ClusterSpec("one", home / "data", 1, engine=engine)) as cluster,
        cluster.client() as client,
    ):
        node = psutil.Process(cluster.wait_ready(WAIT_S).node(1).process.pid)
        node.rlimit(psutil.RLIMIT_DATA, (memory_bytes, memory_bytes))
        for start in range(0, len(keys), 16):
            client.put_many(((key, value) for key in keys[start : start + 16]), WAIT_S)
        assert save(cluster, home / "backup", WAIT_S)[0].keys == len(keys)
        assert sum(item.value == value for item in client.scan(Range(), WAIT_S)) == len(keys)


@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("name", "engine"),
    list(sized(zip(names(), cycle(DISK_ENGINES)), product(names(), DISK_ENGINES))),
)
def test_every_scenario_passes_on_every_engine(name, engine, tmp_path):
    assert main(["test", name, f"--engine={engine}", "--seed=1", f"--out={tmp_path}"]) == 0


@pytest.mark.long(30)
def test_the_bench_of_the_engines_reproduces_a_known_3_and_fills_two_tables_per_round(home, capsys):
    main(["bench", "engines", "--quick", "--scale=16384", "--json", f"--html={home}/page"])
    test, *rows = json.loads(capsys.readouterr().out)["rows"]
    assert test["kernel"] == 3
    assert {row["kernel"] for row in rows if row["engine"] == "ledger"} == {
        round((1024 + 93) / 1024, 3)
    }
    singles = [row["single_kernel"] for row in rows if row["engine"] == "ledger"]
    assert singles == 6 * [(500 + 93) / 500]
    assert all(row["single_pages"] > 4096 / 500 for row in rows if row["engine"] == "ledger")
    page = (home / "page").read_text()
    assert page.count("as claimed; HERE") == 2
    assert "Tables 5 and 6 are identical, and so are 11 and 12" in page


@pytest.mark.long(30)
def test_the_bench_of_many_keys_has_every_figure(capsys):
    main(["bench", "etcd", "--quick", "--only=keys", "--engine=lmdb", "--json"])
    assert all(json.loads(capsys.readouterr().out)["rows"][0].values())


@pytest.mark.long(3, core=True)
def test_a_start_that_fails_at_the_snapshot_leaves_the_engine_alone(home):
    spec = ClusterSpec("one", home / "data", 1, engine="lmdb")
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"value", WAIT_S)
        save(cluster, home / "backup", WAIT_S)
        cluster.act("stop", "n1")
        for size in (100, 10, 10):
            os.truncate(newest_file(spec.node_dir(1), 0), size)
            with pytest.raises(CommandError, match="65"):
                cluster.act("start", "n1")
    assert rebuilds(spec) == 0


@pytest.mark.long(3, core=True)
def test_a_ledger_that_was_written_anew_differs_from_the_others(home, capsys):
    spec = ClusterSpec("two", home / "data", 2, engine="ledger")
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"owner", b"Ada", WAIT_S)
        cluster.act("kill", "follower")
        directory = spec.node_dir(cluster.act("kill", "all").nodes[0] % 2 + 1) / "engine" / "0"
        (directory / "entries").unlink()
        with closing(LedgerEngine(directory)) as forged:
            forged.put(b"kowner", b"Mallory")
        assert main(["ledger", "verify"]) == 1
    assert "differ from those of n1" in capsys.readouterr().out
