"""Backups of running clusters, and clusters that lost most of their nodes for good."""

import json
import os
import shutil
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from cluster.client.api import Client
from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import SPEC_FILE
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.services.backup.archive import Backup
from cluster.services.backup.save import save
from node.kv.machine import KeyValueMachine
from tests.cluster.services.backup.restored import ask
from tests.support.commands import call_raftdeck
from tests.support.hand import START_S
from tests.support.suites import sized
from tests.support.waiting import until

pytestmark = pytest.mark.process

TIMEOUT_S = 60.0
KEYS = [b"key-%d" % number for number in range(8)]
"""With several groups, they belong to different ones."""


@contextmanager
def counting(client: Client) -> Iterator[dict[bytes, int]]:
    """Write growing numbers to `KEYS`. The dictionary has the last one that was acknowledged."""
    acknowledged = dict.fromkeys(KEYS, 0)
    ended = threading.Event()

    def write() -> None:
        while not ended.is_set():
            for key in KEYS:
                client.put(key, b"%d" % (acknowledged[key] + 1), TIMEOUT_S)
                acknowledged[key] += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield acknowledged
    finally:
        ended.set()
        writer.join()


def numbers_in(client: Client) -> dict[bytes, int]:
    found = {key: client.get(key, TIMEOUT_S).item for key in KEYS}
    return {key: int(item.value) if item else 0 for key, item in found.items()}


def test_a_backup_under_load_has_all_that_was_acknowledged_before_it(
    home: Path, tmp_path: Path
) -> None:
    spec = ClusterSpec("deck", tmp_path / "deck", nodes=3, groups=2)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client, counting(client) as acknowledged:
            save(
                cluster, tmp_path / "first", TIMEOUT_S
            )  # leaves snapshots that are too old for the next
            before = dict(acknowledged)
            until(lambda: acknowledged[KEYS[-1]] >= before[KEYS[-1]] + 3, 4 * TIMEOUT_S)
            before = dict(acknowledged)
            totals = save(cluster, tmp_path / "backup", TIMEOUT_S)
        assert [each.group for each in totals] == [0, 1]
    done = call_raftdeck(
        "snapshot", "restore", tmp_path / "backup", "--data", tmp_path / "new", "-n", 2
    )
    assert done.returncode == 0, done.stderr
    made = load_spec(tmp_path / "new")
    assert made is not None
    with LocalCluster.launch(made) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client:
            restored = numbers_in(client)
            assert all(restored[key] >= before[key] for key in KEYS)
            client.put(KEYS[0], b"0", TIMEOUT_S)
        cluster.act("stop", "n2")
        shutil.rmtree(made.node_dir(2))
        shutil.copytree(spec.node_dir(2), made.node_dir(2))
        with pytest.raises(CommandError, match="belongs to cluster"):
            cluster.act("start", "n2")


@pytest.mark.long(10, core=True)
def test_a_minority_that_is_left_becomes_a_cluster_that_lost_nodes_cannot_join(
    home: Path, tmp_path: Path
) -> None:
    spec = ClusterSpec("deck", tmp_path / "deck", nodes=5)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client:
            client.put(b"early", b"1", TIMEOUT_S)
            cluster.wait_for(lambda frame: len(frame.caught_up()) == 5, TIMEOUT_S)
            cluster.act("stop", "n1")
            client.put(b"late", b"2", TIMEOUT_S)
            cluster.wait_for(lambda frame: len(frame.caught_up()) == 4, TIMEOUT_S)
        running = call_raftdeck("recover", spec.data_dir, "--yes")
        assert (running.returncode, "is in use" in running.stderr) == (Exit.UNFIT, True)
    needless = call_raftdeck("recover", spec.data_dir, "--yes")
    assert needless.returncode == Exit.FAILED
    assert "5 of 5 nodes can start" in needless.stderr
    (tmp_path / "lost").mkdir()
    for node in (3, 4, 5):
        spec.node_dir(node).rename(tmp_path / "lost" / f"n{node}")
    unsure = call_raftdeck("recover", spec.data_dir)
    assert unsure.returncode == Exit.USAGE
    assert "LOST" in unsure.stderr
    assert load_spec(spec.data_dir) == spec, "nothing was changed"

    done = call_raftdeck("recover", spec.data_dir, "-n", 3, "--yes", "--json")
    assert done.returncode == 0, done.stderr
    assert "latest log that is left (n2)" in done.stderr
    assert json.loads(done.stdout)["left"] == [1, 2]
    made = load_spec(spec.data_dir)
    assert made is not None
    with LocalCluster.launch(made) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client:
            assert client.get(b"early", TIMEOUT_S).item is not None
            assert client.get(b"late", TIMEOUT_S).item is not None, "n2 had it, n1 did not"
        cluster.act("stop", "n3")
        shutil.rmtree(made.node_dir(3))
        (tmp_path / "lost" / "n3").rename(made.node_dir(3))
        with pytest.raises(CommandError, match="belongs to cluster"):
            cluster.act("start", "n3")


@pytest.mark.long(10)
def test_backups_while_leaders_die_have_all_that_was_acknowledged(
    home: Path, tmp_path: Path
) -> None:
    spec = ClusterSpec("deck", tmp_path / "deck", nodes=3, groups=3)
    random = Random(1)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client, counting(client) as acknowledged:
            for number in range(sized(6, 20)):
                frame = cluster.wait_ready(TIMEOUT_S)
                victim = frame.node(frame.leader(number % spec.groups) or 1)
                assert victim.process.pid is not None
                before = dict(acknowledged)
                kill = (victim.process.pid, signal.SIGKILL)
                killer = threading.Timer(random.random() / 10, os.kill, kill)
                killer.start()
                save(cluster, tmp_path / f"{number}", 4 * TIMEOUT_S)
                killer.join()
                cluster.wait_for(
                    lambda frame, dead=victim.node: not frame.node(dead).process.state.alive,
                    TIMEOUT_S,
                )
                cluster.act("start", "down")
                backup = Backup(tmp_path / f"{number}")
                assert holds(backup, before)


def holds(backup: Backup, wanted: dict[bytes, int]) -> bool:
    """Tell whether a backup has these numbers, or later ones."""
    found = dict.fromkeys(KEYS, 0)
    for state in backup.states():
        machine = KeyValueMachine.restore(state.chunks)
        for key in KEYS:
            match machine.query([1, key]):
                case [_, (_, bytes(value), *_)]:
                    found[key] = int(value)
    return all(found[key] >= wanted[key] for key in KEYS)


@pytest.mark.long(10, core=True)
def test_new_nodes_that_never_got_a_vote_do_not_stand_in_the_way_of_recovery(
    tmp_path: Path,
) -> None:
    spec = ClusterSpec("deck", tmp_path / "deck")
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"k", b"v", TIMEOUT_S)
        cluster.wait_for(lambda frame: len(frame.caught_up()) == 3, TIMEOUT_S)
        cluster.act("kill", "n2,n3")
        with pytest.raises(CommandError, match=r"the quorum is lost.*raftdeck recover"):
            cluster.act("replace", "n2")
    # As if the two had been lost just after their replacement began.
    changing = replace(spec, members=(1, 2, 3, 4, 5), leaving=(2, 3), last_node=5)
    (spec.data_dir / SPEC_FILE).write_text(changing.to_json())
    for node in (2, 3):
        shutil.rmtree(spec.node_dir(node) / "wal")
    with LocalCluster.launch(changing) as cluster:
        cluster.wait_for(lambda frame: frame.reachable() == (1, 4, 5), START_S)
    assert ask("recover", spec.data_dir, "--yes")["nodes"] == 3
