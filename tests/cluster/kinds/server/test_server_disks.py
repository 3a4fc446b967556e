"""The faults of disks and files reach a server from a recipe, and the own files of a user's program."""

import contextlib
import re
import sys
import threading
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import (
    CommandError,
    InconclusiveError,
    OperationFailedError,
    UnsupportedFaultError,
)
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.inject.own_files import cut_own_files
from cluster.external.tracer.calls import numbers
from cluster.external.tracer.control_block import ControlBlock
from cluster.testing.check.finding import Verdict
from cluster.testing.fixture import Deck, VerdictError
from node.faults.fields import FILES, JOURNAL
from tests.support.paths import GUEST_NODES
from tests.support.servers import ask, servers, toy_recipe
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
WAIT_S = 60
JOURNAL_NODE = GUEST_NODES / "own_journal.py"
CUT = """
title = "A power cut after acknowledged writes."
seconds = 1
cluster = { nodes = 1 }
workload = { kind = "g-set", rate = 50, settle_s = 0.1 }
step = [{ at = 0, expect = "writes" }, { at = 0.2, do = "disk powercut all --for 10ms", expect = "writes" }]
"""


def words(cluster, node=1):
    return (cluster.spec.node_dir(node) / FILES / "words.log").read_text()


def say(cluster, line, node=1):
    return ask(cluster.server_endpoints()[node], line)


def is_traced(cluster):
    children = psutil.Process(cluster.frame().node(1).process.pid).children()
    return any("TracerPid:\t0" not in Path(f"/proc/{x.pid}/status").read_text() for x in children)


@pytest.fixture
def watched(home):
    with servers(home, toy_recipe(home), nodes=1, power_loss=True) as cluster:
        assert say(cluster, "sync kept,") == "ok"
        yield cluster
    assert not (cluster.spec.node_dir(1) / JOURNAL).exists()


@pytest.mark.long(10, core=True)
@pytest.mark.tracing
def test_a_cut_loses_exactly_what_was_not_synced_whatever_came_before(watched):
    def kill_and_start():
        watched.node.kill(1)
        assert words(watched) == "kept,lost"
        watched.node.start(1)

    for before in (lambda: None, lambda: watched.node.pause(1), kill_and_start):
        assert say(watched, "write lost") == "ok"
        watched.wait_for(lambda x: x.node(1).disk and x.node(1).disk.unsynced_bytes == 4, WAIT_S)
        before()
        (note,) = watched.disk.powercut(1).notes
        assert ("own files: lost 4 bytes" in note, words(watched)) == (True, "kept,")
        watched.node.start(1)
    say(watched, "write stays")
    watched.node.restart(1)
    watched.disk.powercut(1)
    assert words(watched) == "kept,stays"


@pytest.mark.tracing
def test_errors_a_full_disk_and_a_lie_reach_the_server_with_their_proofs(watched):
    for strike, answer in ((watched.disk.fail, "EIO"), (watched.disk.full, "ENOSPC")):
        strike(1, seconds=600)
        assert say(watched, "sync x") == answer
        watched.disk.heal(1)
    assert say(watched, "sync y") == "ok"
    synced = words(watched)
    watched.disk.lie(1, seconds=600)
    assert say(watched, "sync lost") == "ok"
    watched.disk.heal(1)
    watched.disk.powercut(1)
    assert words(watched) == synced
    assert [bool(fault.strikes) for fault in watched.faults()] == [True] * 4


@pytest.mark.tracing
def test_a_stalled_sync_shows_in_the_status_and_a_slow_one_in_the_latency(watched):
    watched.disk.stall(1, seconds=600)
    answers = []
    writer = threading.Thread(target=lambda: answers.append(say(watched, "sync late")))
    writer.start()
    watched.wait_for(lambda x: x.node(1).snapshot.wal.stalled_ns > 2e8, WAIT_S)
    assert answers == []
    watched.disk.heal(1)
    writer.join()
    assert answers == ["ok"]
    watched.tune(sync_ms=1000)
    say(watched, "sync slow")
    watched.wait_for(lambda x: x.node(1).disk.fsync_p99_ns > 9e8, WAIT_S)


def judged(home, strike, last_word):
    """Return the result of a watched server that gets a fault, and ends after its last word."""
    deck = Deck(home, watches_disks=True)
    with contextlib.suppress(VerdictError), deck.cluster(1, server=toy_recipe(home)) as cluster:
        strike(cluster)
        say(cluster, last_word)
        cluster.wait_for(lambda frame: not frame.node(1).process.state.alive, WAIT_S)
    return deck.results[0]


@pytest.mark.long(10, core=True)
@pytest.mark.tracing
def test_a_server_may_end_after_a_disk_error_and_not_after_a_slow_sync(home):
    def slow(cluster):
        cluster.disk.slow(1, seconds=600)
        say(cluster, "sync x")

    result = judged(home, lambda cluster: cluster.disk.fail(1, seconds=600), "sync! x")
    assert result.verdict is Verdict.PASS, result
    assert [one.judge for one in judged(home, slow, "exit").problems] == ["no crash"]


@pytest.mark.tracing
def test_after_a_cut_in_doubt_even_a_crash_is_unknown(home):
    def cut(cluster):
        say(cluster, "write stays")
        ControlBlock(cluster.spec.node_dir(1) / JOURNAL).cast_doubt("it hides")
        assert "in doubt: it hides" in cluster.disk.powercut(1).notes[0]
        assert words(cluster) == "stays"
        cluster.node.start(1)

    result = judged(home, cut, "exit")
    assert result.verdict is Verdict.UNKNOWN
    assert "proves nothing: n1: it hides" in str(result)
    assert "no crash: unknown" in str(result)


@pytest.mark.tracing
def test_a_server_is_watched_only_from_the_restart_that_asks_for_it(home):
    with servers(home, toy_recipe(home), nodes=1) as cluster:
        assert not is_traced(cluster)
        with pytest.raises(UnsupportedFaultError, match="tune --power-loss on --restart"):
            cluster.disk.slow(1)
        cluster.tune(power_loss=True, restart=True)
        assert is_traced(cluster)
        cluster.disk.slow(1)


def test_files_are_damaged_by_a_pattern_without_a_watcher(home):
    recipe = toy_recipe(home)
    with Deck(home).cluster(1, server=recipe) as cluster:
        say(cluster, "write " + "x" * 100)
        with pytest.raises(OperationFailedError, match=r"no file of n1 matches.*words\.log"):
            cluster.file.flip(1, files="*.wal")
        cluster.disk.flip(1, files="*.log", offset=3, bit=0)
        assert words(cluster) == "xxxy" + "x" * 96
        cluster.file.truncate(1)
        cluster.file.heal(1)
        assert 25 <= len(words(cluster)) <= 50
        cluster.file.wipe(1, files="w*")
        cluster.file.heal(1)
        assert [path.name for path in (cluster.spec.node_dir(1) / FILES).iterdir()] == ["role"]


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
@pytest.mark.parametrize(("arguments", "verdict"), [(["sync"], Verdict.PASS), ([], Verdict.FAIL)])
def test_a_program_passes_a_cut_only_if_it_syncs_its_own_file(home, arguments, verdict):
    (home / "cut.toml").write_text(CUT)
    deck = Deck(home)
    with contextlib.suppress(VerdictError):
        deck.play(home / "cut.toml", bin=[sys.executable, JOURNAL_NODE, *arguments])
    assert deck.results[0].verdict is verdict, deck.results[0]
    has_hint = re.search(
        r"hint: The cut at .* unsynced bytes? from n0\. Does", str(deck.results[0])
    )
    assert bool(has_hint) is (verdict is Verdict.FAIL)
    assert "warning: the power cuts" not in str(deck.results[0])


def test_a_cut_that_misses_the_own_files_of_a_program_is_no_pass(home, monkeypatch):
    unwatched = NodeProgram.of_guest([sys.executable, JOURNAL_NODE]).watching(files=False)
    monkeypatch.setattr(
        "cluster.testing.chaos.plan.planning.program_for", lambda *_: unwatched
    )  # as without ptrace
    cluster_of = Deck(home).cluster(1, bin=[sys.executable, JOURNAL_NODE])
    with (
        pytest.raises(VerdictError, match="own files are not watched") as raised,
        cluster_of as cluster,
    ):
        cluster.disk.powercut("all")
    assert raised.value.result.verdict is Verdict.UNKNOWN


@pytest.mark.tracing
def test_the_files_of_a_program_are_watched_wherever_a_test_cuts_its_power(home):
    deck = Deck(home)
    with deck.cluster(1, bin=[sys.executable, JOURNAL_NODE]) as cluster:
        cluster.act("disk-powercut", "all")
        assert not cluster.faults()[0].doubt
    assert deck.results[0].verdict is Verdict.PASS


@pytest.mark.tracing
def test_the_fixture_watches_a_server_if_the_test_names_a_disk_fault(raftdeck, home):
    with raftdeck.cluster(1, server=toy_recipe(home)) as cluster:
        say(cluster, "write lost")
        cluster.disk.powercut(1)
        assert not (cluster.spec.node_dir(1) / FILES / "words.log").exists()


@pytest.mark.tracing
def test_the_fixture_does_not_watch_the_server_of_another_test(raftdeck, home):
    with raftdeck.cluster(1, server=toy_recipe(home)) as cluster:
        assert not is_traced(cluster)


def node_after(home, prelude):
    """Return the command of a node that syncs its journal, after some Python of its own."""
    (home / "node.py").write_text(
        f"{prelude}\nimport runpy\nrunpy.run_path({str(JOURNAL_NODE)!r})\n"
    )
    return [sys.executable, home / "node.py", "sync"]


MAPS = """
import mmap, os
file = os.open(os.environ["RAFTDECK_NODE_DIR"] + "/mapped", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 1)
memory = mmap.mmap(file, 1)
"""
ELSEWHERE = "import os; os.environ['RAFTDECK_NODE_DIR'] = os.path.dirname(__file__)"
NOWHERE = "import os, tempfile; os.environ['RAFTDECK_NODE_DIR'] = tempfile.mkdtemp(dir=os.path.dirname(__file__))"


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
def test_a_cut_that_cannot_reach_a_mapped_file_is_inconclusive(home):
    with pytest.raises(VerdictError) as raised:
        cut_once(home, MAPS)
    assert raised.value.result.verdict is Verdict.UNKNOWN
    assert "on n0, mapped is mapped with mmap" in " ".join(str(raised.value).split())


@pytest.mark.long(3)
@pytest.mark.tracing
@pytest.mark.parametrize(
    "prelude", [NOWHERE, MAPS.replace("/mapped", f"/{0:020}.index")], ids=["nothing", "index"]
)
def test_a_cut_needs_no_data_and_need_not_reach_an_index(home, prelude):
    result = cut_once(home, prelude)
    assert result.verdict is Verdict.PASS
    assert ("could lose nothing" in " ".join(result.notes)) == (prelude == NOWHERE)


def cut_once(home, prelude):
    deck = Deck(home)
    with deck.cluster(1, bin=node_after(home, prelude)) as cluster:
        cluster.disk.powercut("all")
    (result,) = deck.results
    return result


@pytest.mark.tracing
def test_a_program_with_its_data_elsewhere_is_inconclusive_and_the_file_is_named(home):
    (home / "cut.toml").write_text(CUT)
    with pytest.raises(VerdictError) as raised:
        Deck(home).play(home / "cut.toml", bin=node_after(home, ELSEWHERE))
    said = str(raised.value)
    assert said.startswith("unknown")
    assert f"n0 keeps data in {home}/journal" in said
    assert "not tested: a power cut of the data" in said
    assert "keep its files in $RAFTDECK_NODE_DIR" in said


@pytest.mark.tracing
def test_data_elsewhere_does_not_matter_without_a_power_cut(home):
    deck, prelude = Deck(home), f"{ELSEWHERE}; print(1, file=open({str(home / 'journal')!r}, 'a'))"
    with deck.cluster(1, bin=node_after(home, prelude)) as cluster:
        cluster.node.kill("all")
        cluster.node.start("all")
        wait_until(lambda: any(event.kind == "data outside" for event in cluster.events()))
    assert deck.results[0].verdict is Verdict.PASS


def needs_aio(condition="True"):
    call = f"ctypes.CDLL(None).syscall({numbers()['io_setup']}, 8, ctypes.byref(ctypes.c_ulong()))"
    return f"import ctypes, os, sys\nif {condition} and {call}: sys.exit(1)"


@pytest.mark.tracing
def test_a_program_that_cannot_start_without_aio_is_inconclusive(home):
    (home / "cut.toml").write_text(CUT)
    with pytest.raises(InconclusiveError, match="may need io_setup"):
        Deck(home).play(home / "cut.toml", bin=node_after(home, needs_aio()))


@pytest.mark.tracing
def test_the_fixture_does_not_watch_a_program_that_cannot_start_without_aio(home):
    deck = Deck(home)
    with deck.cluster(1, bin=node_after(home, needs_aio())) as cluster:
        assert cluster.frame().node(1).fresh
    assert deck.results[0].verdict is Verdict.PASS


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
def test_a_later_end_after_a_refused_call_is_unknown(home):
    deck, command = Deck(home), node_after(home, needs_aio("os.path.exists(__file__ + '.aio')"))
    with contextlib.suppress(VerdictError), deck.cluster(1, bin=command) as cluster:
        cluster.disk.powercut("all")
        (home / "node.py.aio").touch()
        with pytest.raises(CommandError):
            cluster.node.start("all")
    assert deck.results[0].verdict is Verdict.UNKNOWN, deck.results[0]
    assert "may need io_setup" in str(deck.results[0])


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
def test_a_killed_or_frozen_server_loses_its_power_too(watched):
    say(watched, "write lost")
    watched.node.kill(1)
    for _ in range(2):
        watched.disk.powercut("all")
        assert words(watched) == "kept,"
    watched.node.start(1)
    watched.node.pause(1)
    assert "killed from outside; own files:" in watched.disk.torn("all").notes[0]
    assert not any(fault.doubt for fault in watched.faults())


@pytest.mark.tracing
def test_the_latencies_of_a_watched_server_are_counted(watched):
    watched.wait_for(lambda x: x.node(1).disk and sum(x.node(1).disk.sync_latency_us), WAIT_S)


@pytest.mark.tracing
def test_the_doubt_of_an_interrupted_cut_outlives_the_supervisor(home, monkeypatch):
    recipe = toy_recipe(home)
    with servers(home, recipe, nodes=1, power_loss=True) as cluster:
        directory = cluster.spec.node_dir(1)
    (directory / JOURNAL).mkdir()
    with monkeypatch.context() as patched:  # as SIGKILL: the cut ends, and nothing cleans up
        patched.setattr("cluster.external.tracer.pending.cut", lambda *_: sys.exit())
        patched.setattr(
            "cluster.emulator.supervisor.inject.own_files._empty_journal", lambda _: None
        )
        with pytest.raises(SystemExit):
            cut_own_files(1, directory, None)
    with servers(home, recipe, nodes=1, power_loss=True) as cluster:
        assert [event.node for event in cluster.events() if event.kind == "doubt"] == [1]
        assert "in the middle of a power cut" in cluster.disk.powercut(1).notes[0]


def test_disk_flip_refuses_a_file_with_a_hard_link_outside(home):
    with servers(home, toy_recipe(home), nodes=1) as cluster:
        say(cluster, "write xxxx")
        files = cluster.spec.node_dir(1) / FILES
        (files / "inside").hardlink_to(files / "words.log")
        cluster.disk.flip(1, files="*.log", offset=0, bit=0)
        (home / "backup").hardlink_to(files / "words.log")
        with pytest.raises(OperationFailedError, match="hard link outside"):
            cluster.disk.flip(1, files="*.log")
        assert (home / "backup").read_text() == "yxxx"
