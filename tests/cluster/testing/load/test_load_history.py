"""`raftdeck load --history` against real nodes: what it writes is judged by `raftdeck check`."""

import contextlib
import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, call_raftdeck
from tests.support.paths import PLANTED

pytestmark = pytest.mark.process

DEADLINE_S = 60.0
LOAD = ("--keys", "40", "--value-bytes", "64", "--outstanding", "16", "--timeout", "20")


@contextlib.contextmanager
def three_nodes(tmp_path: Path, program: NodeProgram | None = None) -> Iterator[LocalCluster]:
    spec = ClusterSpec(name="judged", data_dir=tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec, program) as cluster:
        cluster.wait_ready(DEADLINE_S)
        yield cluster


def load(path: Path, *arguments: str):
    """Run `raftdeck load --history` beside the test; it is gone when the test ends."""
    command = [*RAFTDECK, "load", "--history", str(path), *LOAD, *arguments]
    return child_process(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def lines_of(path: Path) -> int:
    return path.read_bytes().count(b"\n") if path.exists() else 0


def wait_for_lines(cluster: LocalCluster, path: Path, more: int) -> None:
    """Wait until the history has grown by `more` lines."""
    wanted = lines_of(path) + more
    cluster.wait_for(lambda _: lines_of(path) >= wanted, DEADLINE_S, f"{more} lines more")


def judged(path: Path, *arguments: str) -> dict:
    code, out, _ = call_raftdeck("check", path, "--model", "register", "--json", *arguments)
    document: dict = json.loads(out)
    assert code == {"pass": Exit.HELD, "fail": Exit.FAILED}[document["verdict"]]
    return document


@pytest.mark.long(10)
def test_a_load_whose_leader_is_killed_is_linearizable(tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    with three_nodes(tmp_path) as cluster, load(path, "--seconds", "600") as process:
        wait_for_lines(cluster, path, 400)
        cluster.act("kill", "leader")
        wait_for_lines(cluster, path, 400)  # more than are under way: somebody leads again
        cluster.act("start", "all")
        wait_for_lines(cluster, path, 400)
        process.send_signal(signal.SIGINT)
        _, told = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == Exit.INTERRUPTED, told
        assert f"raftdeck check {path}\n" in told
    for way in ("witness", "wgl"):
        document = judged(path, "--by", way)
        assert document["verdict"] == "pass", document["checks"]
        assert document["operations"]["ok"] > 500
    text = path.read_text()
    assert text.count('"read"') > 100
    assert text.count('"write"') > 100


@pytest.mark.long(10, core=True)
def test_a_node_that_answers_an_old_value_is_found(tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    planted = NodeProgram("old_value_node", (str(PLANTED),))
    with three_nodes(tmp_path, planted), load(path, "--ops", "2000") as process:
        _, told = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == Exit.HELD, told
    document = judged(path)
    assert document["verdict"] == "fail"
    assert "read 'h" in " ".join(document["checks"][0]["lines"])


@pytest.mark.long(10)
def test_a_second_load_is_judged_by_itself_and_bulks_have_an_outcome_each(tmp_path: Path) -> None:
    with three_nodes(tmp_path):
        for number in (1, 2):
            path = tmp_path / f"{number}.jsonl"
            with load(path, "--ops", "600", "--bulk", "8", "--json") as process:
                out, told = process.communicate(timeout=DEADLINE_S)
                assert process.returncode == Exit.HELD, told
            report = json.loads(out)
            document = judged(path, "--by", "witness")
            assert document["verdict"] == "pass", document["checks"]
            assert document["operations"]["all"] == report["operations"]
            assert document["operations"]["ok"] == report["acked"]


@pytest.mark.long(3)
def test_a_place_that_takes_no_history_is_named(tmp_path: Path) -> None:
    with three_nodes(tmp_path):
        for place, code in (
            ("/dev/full", Exit.UNFIT),
            (str(tmp_path), Exit.USAGE),
            ("/nonexistent/h.jsonl", Exit.UNFIT),
        ):
            refused = call_raftdeck("load", "--ops", "1", "--history", place)
            assert refused.returncode == code
            assert place in refused.stderr
