"""The dashboard on a real terminal over a real cluster: faults by key, clean ends, true numbers."""

import re
import shlex
import signal
import sys
import time
from pathlib import Path

import psutil
import pytest

from cluster.client.api import Client
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support import meters
from tests.support.commands import RAFTDECK
from tests.support.demo import processes_of, small_input
from tests.support.hand import PATIENT, START_S
from tests.support.terminal import ALTERNATE_ON, Terminal
from tests.support.waiting import has_ended, until, wait_until
from tests.support.wal_facts import read_facts

pytestmark = pytest.mark.process

CRASH = """
import sys
from dashboard.cli.main import main
from dashboard.screen import controller as home
def crash(self, *_):
    raise RuntimeError("planted")
home.Controller.turn_to = crash
sys.exit(main())
"""
CRASHING = [sys.executable, "-c", CRASH]
UNREAD_S = 8.0
"""Time for more pictures than Textual queues for a terminal (30)."""


@pytest.fixture
def terminal():
    opened: list[Terminal] = []

    def make(command, **options) -> Terminal:
        opened.append(Terminal(command, **options))
        return opened[-1]

    yield make
    for one in opened:
        one.close()


def assert_nothing_is_left(home: Path) -> None:
    until(lambda: not processes_of(home))


def demo_command(tmp_path: Path, home: Path) -> list[str]:
    source = ["--input", str(small_input(tmp_path)), "--data", str(home / "data")]
    return ["demo", "-n", "3", "--seconds", "600", *source]


@pytest.mark.long(10)
def test_a_hastened_tour_comes_to_its_verdict(tmp_path, home, terminal):
    command = demo_command(tmp_path, home)
    command[command.index("600")] = "90"
    screen = terminal([*RAFTDECK, *command])
    screen.await_text("step 1/7")
    deadline = time.monotonic() + 60
    while not re.search(r"PASS [\d,]+ acked, 0 lost", screen.text):
        assert time.monotonic() < deadline, screen.text[-4000:]
        screen.press("n")
        screen.pump(0.2)
    screen.await_text(r"│ \+[1-9][\d,]*/s")  # the waves go on
    screen.press("qy")
    assert screen.ends() == 0
    assert "overwritten  256 further keys" in screen.said
    assert "verdict      pass" in screen.said
    assert_nothing_is_left(home)


@pytest.mark.parametrize(
    "number", [signal.SIGTERM, pytest.param(signal.SIGHUP, marks=pytest.mark.long(10))]
)
def test_a_signal_ends_the_demo_its_cluster_and_restores_the_terminal(
    tmp_path, home, terminal, number
):
    screen = terminal([*RAFTDECK, *demo_command(tmp_path, home)])
    screen.await_text("step 1/7")
    if number == signal.SIGHUP:
        screen.press("n")
        screen.await_text("KILLED")
        screen.await_text("step 2/7")
    screen.process.send_signal(number)
    assert screen.ends() == 128 + number
    assert screen.restored()
    assert_nothing_is_left(home)


@pytest.mark.long(10)
def test_a_crash_inside_ends_the_demo_its_cluster_and_restores_the_terminal(
    tmp_path, home, terminal
):
    screen = terminal([*CRASHING, *demo_command(tmp_path, home)])
    screen.await_text(r"▲ n\d term \d+")
    screen.press("?")
    assert screen.ends() == 4
    assert screen.restored()
    assert "planted" in screen.said
    assert_nothing_is_left(home)


def launch(home: Path) -> LocalCluster:
    spec = ClusterSpec(name="shown", data_dir=home / "data", nodes=3, **PATIENT)
    return LocalCluster.launch(spec)


@pytest.fixture(scope="module")
def cluster(module_home):
    """One cluster for all tests that leave it as it is."""
    with launch(module_home) as launched:
        launched.wait_ready(START_S)
        yield launched


@pytest.mark.long(10)
def test_a_crash_inside_and_a_closed_window_leave_the_cluster_alone(cluster, terminal):
    screen = terminal([*CRASHING, "dash"])
    screen.await_text("LEADER")
    screen.press("?")
    assert screen.ends() == 4
    assert screen.restored()
    assert "planted" in screen.said
    cluster.wait_for(lambda frame: len(frame.healthy()) == 3, 60)

    screen = terminal([*RAFTDECK, "dash"])
    screen.await_text("LEADER")
    screen.hang_up()
    assert screen.process.wait(90) in (128 + signal.SIGHUP, -signal.SIGHUP, 4)
    cluster.wait_for(lambda frame: len(frame.healthy()) == 3, 60)


@pytest.mark.long(10)
def test_a_window_that_reads_no_more_and_then_closes_ends_the_dashboard(cluster, terminal):
    screen = terminal([*RAFTDECK, "dash"])
    screen.await_text("LEADER")
    meters.let_pass(UNREAD_S)
    screen.hang_up()
    assert screen.process.wait(90) in (128 + signal.SIGHUP, -signal.SIGHUP, 4)


def is_stopped(pid: int) -> bool:
    return psutil.Process(pid).status() == psutil.STATUS_STOPPED


STOPPED_IN_A_WRITE = """
import queue, signal, sys
from dashboard.cli.main import main

def put(self, item, plain=queue.Queue._put):  # a queue calls this while it holds its lock
    plain(self, item)
    if isinstance(item, str) and "LEADER" in item:
        queue.Queue._put = plain
        signal.raise_signal(signal.SIGTSTP)

queue.Queue._put = put
sys.exit(main())
"""


@pytest.mark.long(10)
def test_a_dashboard_can_be_stopped_in_the_middle_of_a_write_to_its_terminal(cluster, terminal):
    screen = terminal([sys.executable, "-c", STOPPED_IN_A_WRITE, "dash"])
    screen.await_that(lambda: is_stopped(screen.process.pid), "the stop")
    screen.await_that(screen.restored, "the terminal as it was")


@pytest.mark.parametrize("number", [signal.SIGTSTP, signal.SIGSTOP])
@pytest.mark.long(10)
def test_a_dashboard_that_was_stopped_gives_the_terminal_back_and_paints_all_again(
    cluster, terminal, number
):
    screen = terminal([*RAFTDECK, "dash"])
    screen.await_text("(?s)LEADER.*q quit")  # the rest of a first paint would look like the repair
    screen.process.send_signal(number)
    screen.await_that(lambda: is_stopped(screen.process.pid), "the stop")
    if number == signal.SIGTSTP:
        screen.await_that(screen.restored, "the terminal as it was")
    screen.emulator.feed("\x1b[2J\x1b[3;3Hwhat a shell wrote meanwhile")
    screen.process.send_signal(signal.SIGCONT)
    screen.await_text("LEADER")
    screen.await_that(lambda: "a shell wrote" not in screen.text, "the repair")
    screen.await_that(lambda: len(rows_of(screen)) == 3, "a row per node")
    screen.press("?")
    screen.await_text("words, signs and keys")
    screen.press("?")
    screen.await_that(lambda: "words, signs and keys" not in screen.text, "the way back")
    screen.resize(80, 24)
    screen.await_that(
        lambda: re.fullmatch("╭─ Leader .*Written to (disk|logs) ─*╮", screen.text.splitlines()[2]),
        "narrow tiles",
    )
    screen.leave()


@pytest.mark.long(10)
def test_ctrl_z_gives_the_shell_its_terminal_and_fg_brings_the_dashboard_back(cluster, terminal):
    screen = terminal(["bash", "--norc", "--noediting", "-i"], HISTFILE="")
    screen.press(f"({shlex.join([*RAFTDECK, 'dash', '--large'])}; true)\n")  # as a script starts it
    screen.await_text("LEADER")
    screen.press("\x1a")
    screen.await_that(lambda: "Stopped" in screen.said and screen.restored(), "the shell")
    screen.press("bg; wait; fg\n")  # in the background it stops again, which ends the wait
    screen.await_that(lambda: not screen.restored(), "the dashboard")
    screen.await_that(
        lambda: "LEADER" in screen.text and "Stopped" not in screen.text, "the repair"
    )
    screen.press("?")
    screen.await_text("words, signs and keys")
    assert screen.raw.count(ALTERNATE_ON) == 2, "each further start of the screen discards keys"
    screen.press("q")
    screen.await_that(screen.restored, "the terminal as it was")


@pytest.mark.long(10)
def test_a_lesson_ends_if_its_window_is_closed_after_ctrl_z(home, terminal):
    screen = terminal(["bash", "--norc", "--noediting", "-i"], HISTFILE="")
    # Textual hangs once its queue of writes to a lost terminal is full. A short queue makes that certain.
    short = "import textual.drivers._writer_thread as writer; writer.MAX_QUEUED_WRITES = 1"
    program = f"{short}; from dashboard.cli.main import main; raise SystemExit(main())"
    command = [RAFTDECK[0], "-c", program, "lesson", "partitions", "--present"]
    screen.press(f"{shlex.join(command)}\n")
    screen.await_text("n: next")
    screen.press("\x1a")
    screen.await_that(lambda: "Stopped" in screen.said, "the shell")
    (dashboard,) = psutil.Process(screen.process.pid).children()
    screen.hang_up()
    if not wait_until(lambda: has_ended(dashboard), 30):
        dashboard.kill()
        pytest.fail("the dashboard outlives its window")
    assert_nothing_is_left(home)


@pytest.mark.long(10)
def test_ctrl_z_does_not_hang_a_terminal_without_a_shell(cluster, terminal):
    screen = terminal([*RAFTDECK, "dash"])
    screen.await_text("LEADER")
    screen.press("\x1a")
    screen.await_that(lambda: screen.raw.count(ALTERNATE_ON) > 1, "the way back")
    screen.press("?")
    screen.await_text("words, signs and keys")
    screen.leave()


def rows_of(screen: Terminal) -> dict[int, list[str]]:
    """Each node's first row as words, from its shape on. Below it, the previous page may still be visible."""
    rows = re.findall(r"(?m)^[│ ▸]+n(\d+) +([▲○] (?:LEADER|follow)[^│\n]*)", screen.text)
    return {int(node): row.split() for node, row in reversed(rows)}


@pytest.mark.long(10)
def test_the_screen_shows_what_proc_and_the_logs_say(home, terminal):
    with launch(home) as cluster:
        cluster.wait_ready(START_S)
        compare_screen(cluster, terminal)


def compare_screen(cluster: LocalCluster, terminal) -> None:
    with Client(cluster.endpoints(), 20.0) as client:
        for number in range(40):
            client.put(b"key %d" % number, b"value")
    cluster.wait_for(lambda frame: len(frame.caught_up()) == 3, 60, "all caught up")
    frame = cluster.frame()
    # With such long timeouts the table shows the timer, and needs this width for the vote and the memory.
    screen = terminal([*RAFTDECK, "dash", "--readonly"], size=(170, 36))
    screen.await_text("READ-ONLY")
    screen.press("O")
    screen.await_text("role .*process")
    screen.await_text("Commits per second")  # it is painted after the table
    screen.await_that(lambda: len(rows_of(screen)) == 3, "a row per node")
    rows = rows_of(screen)
    cluster.act("pause", "all")  # an election, also one during the stop, would write to the logs
    resident = {}
    for node, words in rows.items():
        pid = int(words[2])
        assert f"n{node}" in " ".join(psutil.Process(pid).cmdline())
        assert pid == frame.node(node).process.pid
        resident[node] = psutil.Process(pid).memory_info().rss
    screen.leave()
    shown = {node: (int(words[3]), int(words[5].replace(",", ""))) for node, words in rows.items()}
    data_dir = cluster.spec.data_dir
    cluster.act("kill", "all")
    cluster.down()
    for node, (term, commit) in shown.items():
        facts = read_facts(node, data_dir / f"n{node}" / "wal")
        assert term == facts.hard_states[-1][0]
        last = max(base + count - 1 for (_, base), (count, _) in facts.batches.items())
        assert commit == last, f"n{node}: the screen says {commit}, the log {last}"
        traffic = max(at for at, word in enumerate(rows[node]) if "/" in word)
        megabytes = float(rows[node][traffic + 2])  # the CPU's column is between them
        assert megabytes == pytest.approx(resident[node] / 1e6, rel=0.25)
