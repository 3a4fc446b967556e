"""Every wrong input that a person can give `raftdeck`: exit code, clear words, nothing broken."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.children.processes import NodeProgram
from node.limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, call_raftdeck, run_raftdeck
from tests.support.hand import SMALL
from tests.support.homes import processes_naming
from tests.support.paths import PLANTED, ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.process

WAIT_S = 60.0
SEGMENTS = ("--segment-bytes", str(1 << 20), "--fill-step-bytes", str(64 << 10))


class Done:
    """A command that has ended."""

    def __init__(self, code: int, out: bytes, err: str) -> None:
        self.code = code
        self.out = out
        self.err = err
        assert "Traceback" not in self.err, self.err

    def must(self, code: Exit, *parts: str) -> Done:
        """It ended so, and said so in one last line that holds these parts."""
        assert self.code == code, (self.code, self.err)
        last = self.err.strip().splitlines()[-1] if self.err.strip() else ""
        for part in parts:
            assert part in last, self.err
        return self


def raftdeck(*arguments: object, stdin: bytes = b"") -> Done:
    """Run a command. Unless it says otherwise, it has time for a start or an election on a busy machine."""
    if arguments[0] in ("up", "kv") and "--timeout" not in arguments:
        arguments += ("--timeout", WAIT_S)
    if arguments[0] in ("up", "down") or stdin:  # only these need a process or a pipe
        done = run_raftdeck(*arguments, input=stdin, text=False, timeout=90)
        return Done(done.returncode, done.stdout, done.stderr.decode())
    code, out, err = call_raftdeck(*arguments)
    return Done(code, out.encode(errors="surrogateescape"), err)


@pytest.fixture
def deck(home: Path) -> Iterator[LocalCluster]:
    """Three running nodes, small segments."""
    spec = ClusterSpec(name="deck", data_dir=home / "data", nodes=3, wal=SMALL)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        yield cluster


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where data directories are kept for the tests that spoil a copy of them."""
    return tmp_path_factory.mktemp("templates")


@pytest.fixture
def stopped(home: Path, templates: Path) -> Callable[..., Path]:
    """Make the data directory of a cluster with some data, which was ended cleanly."""

    def make(name: str = "deck", nodes: int = 1) -> Path:
        data, template = home / name, templates / f"{name}-{nodes}"
        if template.exists():
            shutil.copytree(template, data)
            return data
        spec = ClusterSpec(name=name, data_dir=data, nodes=nodes, wal=SMALL)
        with LocalCluster.launch(spec) as cluster:
            cluster.wait_ready(WAIT_S)
            with cluster.client() as client:
                for number in range(5):
                    value = b"value %d " % number * 300
                    assert client.put(b"key %d" % number, value, WAIT_S).code == 0
        shutil.copytree(data, template)
        return data

    return make


def hashes(data: Path) -> dict[str, str]:
    """What a refusal must leave as it was: all but logs, locks, and what living nodes note (`log-ends`).

    Node 3, where there is one, is in good health, and runs until the others have refused.
    """
    return {
        str(path.relative_to(data)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(data.rglob("*"))
        if path.is_file()
        and not path.name.startswith(("LOCK", "node.log", "supervisor.log"))
        and not {data / "n3", data / "recording", data / "log-ends"} & set(path.parents)
        and path != data / "log-ends" / "n3"
    }


# --- a running cluster, wrong words ---------------------------------------------------


@pytest.mark.long(10)
def test_wrong_selectors_names_keys_and_values(deck: LocalCluster, home: Path) -> None:
    for selector in ("n9", "boss", "n1,n9", "leeder"):
        done = raftdeck("node", "kill", selector).must(Exit.USAGE)
        assert done.out == b""
        assert "choose from: n1, n2, n3, leader" in done.err
    raftdeck("node", "explode", "n1").must(Exit.USAGE, "kill")
    raftdeck("fly").must(Exit.USAGE, "unknown command 'fly'", "raftdeck --help")
    raftdeck("status", "--cluster", "nobody").must(Exit.NO_CLUSTER, "nobody", "deck")
    raftdeck("status", "--cluster", home / "nowhere").must(Exit.NO_CLUSTER, "nowhere", "deck")
    assert raftdeck("kv", "put", "k", "v").code == 0

    longest = "k" * KEY_BYTES_MAX
    raftdeck("kv", "put", longest + "k", "v").must(Exit.USAGE, str(KEY_BYTES_MAX))
    raftdeck("kv", "put", "", "v").must(Exit.USAGE, str(KEY_BYTES_MAX))
    raftdeck("kv", "get", longest + "k").must(Exit.USAGE, str(KEY_BYTES_MAX))
    largest = os.urandom(VALUE_BYTES_MAX)
    raftdeck("kv", "put", "k", stdin=largest + b"x").must(Exit.USAGE, str(VALUE_BYTES_MAX))
    assert raftdeck("kv", "get", "k").out == b"v", "what was refused changed nothing"
    assert raftdeck("kv", "put", longest, stdin=largest).code == 0
    assert run_raftdeck("kv", "get", longest, "--timeout", WAIT_S, text=False).stdout == largest
    raftdeck("kv", "get", "absent").must(Exit.FAILED, "absent")
    assert len(deck.wait_ready(WAIT_S).healthy()) == 3


@pytest.mark.long(10)
def test_a_directory_or_name_in_use_is_unfit_and_its_cluster_goes_on(
    deck: LocalCluster, home: Path
) -> None:
    assert raftdeck("kv", "put", "k", "before").code == 0
    assert raftdeck("node", "pause", "all").code == 0  # an election would write to the logs
    before = hashes(home / "data")
    same = raftdeck("up", "-d", "-n", "3", "--name", "deck", "--data", home / "data")
    holder = f"supervisor pid {deck.supervisor_pid}"
    same.must(Exit.UNFIT, "deck", "raftdeck down", holder)
    other = raftdeck("up", "-d", "-n", "3", "--name", "other", "--data", home / "data")
    other.must(Exit.UNFIT, str(home / "data"), f"held by cluster 'deck' ({holder})")
    elsewhere = raftdeck("up", "-d", "-n", "3", "--name", "deck", "--data", home / "data2")
    elsewhere.must(Exit.UNFIT, "deck")
    assert hashes(home / "data") == before
    assert raftdeck("node", "resume", "all").code == 0
    assert raftdeck("kv", "get", "k").out == b"before"
    assert raftdeck("kv", "put", "k", "v").code == 0


@pytest.mark.long(10)
def test_without_a_quorum_a_put_ends_in_time_and_says_what_became_of_it(
    deck: LocalCluster,
) -> None:
    assert raftdeck("kv", "put", "k", "before").code == 0
    deck.wait_for(lambda frame: len(frame.caught_up()) == 3, 60)
    assert raftdeck("node", "kill", "n1,n2").code == 0
    raftdeck("kv", "put", "k", "lost", "--timeout", "2").must(
        Exit.NO_QUORUM, "applied", "the quorum is lost: 1 of 3", "n1 killed, n2 killed",
        "raftdeck node start n1",
    )  # fmt: skip
    raftdeck("kv", "get", "k", "--timeout", "1").must(
        Exit.NO_QUORUM, "nothing was read: the quorum is lost"
    )
    local = raftdeck("kv", "get", "k", "--local", "--node", "n3")
    assert local.out == b"before", "without a quorum nothing more is applied"
    assert raftdeck("node", "start", "n1,n2").code == 0
    assert raftdeck("kv", "get", "k", "--timeout", WAIT_S).out in (b"before", b"lost")
    assert raftdeck("kv", "put", "k", "after", "--timeout", WAIT_S).code == 0
    assert raftdeck("kv", "get", "k").out == b"after"


# --- data directories that are wrong --------------------------------------------------


def refused_up(data: Path, name: str, nodes: int, code: Exit, *parts: str) -> Done:
    """`up` refuses, names these, changes no data and leaves nothing running."""
    before = hashes(data)
    done = raftdeck("up", "-d", "-n", nodes, "--name", name, "--data", data, *SEGMENTS)
    done.must(code, *parts)
    assert hashes(data) == before
    assert processes_naming(str(data.parent)) == []
    return done


@pytest.mark.long(10)
def test_the_directories_of_two_nodes_exchanged_are_a_usage_error(
    stopped: Callable[..., Path],
) -> None:
    data = stopped(nodes=3)
    (data / "n1").rename(data / "spare")
    (data / "n2").rename(data / "n1")
    (data / "spare").rename(data / "n2")
    refused_up(data, "deck", 3, Exit.USAGE, "belongs to node", "under their own names")


@pytest.mark.long(3)
def test_a_node_directory_of_another_cluster_is_a_usage_error(stopped: Callable[..., Path]) -> None:
    data, other = stopped("deck"), stopped("other")
    shutil.rmtree(data / "n1")
    shutil.copytree(other / "n1", data / "n1")
    refused_up(data, "deck", 1, Exit.USAGE, str(data / "n1"), "belongs to cluster", "of its own")


@pytest.mark.long(1)
def test_a_directory_that_holds_something_else_is_a_usage_error(home: Path) -> None:
    data = home / "precious"
    data.mkdir()
    (data / "letter.txt").write_text("precious")
    refused_up(data, "deck", 1, Exit.USAGE, "letter.txt", "empty directory")
    assert [path.name for path in data.iterdir()] == ["letter.txt"]
    assert leftovers(home) == []


@pytest.mark.parametrize("name", ["CLUSTER.json", "n1/IDENTITY.json"])
@pytest.mark.long(1)
def test_a_newer_format_is_unfit_and_says_what_to_do(
    stopped: Callable[..., Path], name: str
) -> None:
    data = stopped()
    document = json.loads((data / name).read_text())
    (data / name).write_text(json.dumps(document | {"format": 9}))
    refused_up(
        data, "deck", 1, Exit.UNFIT, str(data / name), "format 9 is newer", "update raftdeck"
    )


# --- a full disk ----------------------------------------------------------------------


def is_full(frame: ClusterFrame) -> bool:
    """Say whether the disk is full for every node."""
    return all(part.snapshot and part.snapshot.wal.disk_full for part in frame.nodes)


@pytest.mark.long(10)
def test_a_full_disk_refuses_puts_answers_gets_and_loses_nothing(home: Path) -> None:
    flag = home / "full"
    spec = ClusterSpec(
        name="deck",
        data_dir=home / "data",
        nodes=3,
        wal=SMALL,
    )
    planted = NodeProgram("full_disk_node", (str(PLANTED),), {"full_flag": str(flag)})
    filler = os.urandom(200_000)
    with LocalCluster.launch(spec, planted) as cluster:
        cluster.wait_ready(WAIT_S)
        assert raftdeck("kv", "put", "kept", "safe").code == 0
        flag.touch()
        acked = []
        for number in range(30):
            if raftdeck("kv", "put", f"k{number}", "--timeout", "2", stdin=filler).code == 0:
                acked.append(number)
            if is_full(cluster.frame()):  # a put may also fail because of an election
                break
        cluster.wait_for(is_full, 60)
        for _ in range(3):
            refused = raftdeck("kv", "put", "refused", "x", "--timeout", "60")
            refused.must(Exit.FAILED, "disk", "not applied")
        assert raftdeck("kv", "get", "kept").out == b"safe"
        flag.unlink()
        until(lambda: raftdeck("kv", "put", "again", "works", "--timeout", "4").code == 0)
        assert raftdeck("kv", "get", "again").out == b"works"
        raftdeck("kv", "get", "refused").must(Exit.FAILED, "absent")
        for number in acked:
            assert raftdeck("kv", "get", f"k{number}").out == filler
        cluster.act("kill", "all")
        cluster.act("start", "all")
        cluster.wait_ready(WAIT_S)
        assert raftdeck("kv", "get", "kept").out == b"safe"
        assert raftdeck("kv", "get", "again").out == b"works"


# --- Ctrl-C ---------------------------------------------------------------------------


def leftovers(home: Path) -> list[str]:
    """Sockets, locks that are held, and files of the run directory."""
    return [str(path.relative_to(home)) for path in (home / "raftdeck").rglob("*")]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long(10)
def test_ctrl_c_ends_a_foreground_cluster_and_leaves_its_data_alone(
    home: Path, number: signal.Signals
) -> None:
    data = home / "data"
    command = [*RAFTDECK, "up", "-n", "3", "--data", str(data), *SEGMENTS, "--timeout", "60"]
    with child_process(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT
    ) as up:
        assert up.stdout is not None
        assert up.stderr is not None
        first = up.stdout.readline()
        assert first.startswith("cluster deck: 3 nodes up")
        assert "leads" in first
        assert up.stderr.readline() == "to watch it: raftdeck dash deck\n"
        assert up.stderr.readline() == "Ctrl-C ends the cluster; its data stays.\n"
        assert up.stderr.readline().startswith("n1 started (pid ")
        assert raftdeck("kv", "put", "k", "kept").code == 0
        assert len(processes_naming(str(home))) >= 4
        up.send_signal(number)
        words = up.stderr.read()
        assert up.wait(40) == Exit.INTERRUPTED, words
    assert words.splitlines()[-1] == f"data: {data}"
    assert processes_naming(str(home)) == []
    assert leftovers(home) == []
    assert not (data / "LOCK").exists()
    assert raftdeck("up", "-d", "-n", "3", "--data", data, *SEGMENTS).code == 0
    assert raftdeck("kv", "get", "k").out == b"kept"
    assert raftdeck("down").code == 0
