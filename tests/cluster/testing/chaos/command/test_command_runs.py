"""`raftdeck run` with right and wrong programs."""

import json
import os
import signal
import subprocess
import sys
import termios
from contextlib import closing, contextmanager
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest

from tests.support.commands import RAFTDECK, call_raftdeck, run_raftdeck
from tests.support.homes import processes_naming
from tests.support.servers import toy_recipe
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.process
SMALL = ("--etcd", "-n", "1")
PRELUDE = """
import contextlib, json, os, signal, subprocess, sys, time
from http.client import HTTPException
from urllib.request import urlopen

def connect(path="/version", body=None, variable="ETCD_ENDPOINTS"):
    return urlopen(f"http://{os.environ[variable].split(',')[0]}{path}", body).read()

def knock(**where):
    with contextlib.suppress(OSError, HTTPException):  # the first fault may precede the answer
        connect(**where)

def put_everywhere():
    for address in os.environ["ETCD_ENDPOINTS"].split(","):
        with contextlib.suppress(OSError, HTTPException):
            urlopen(f"http://{address}/v3/kv/put", b'{"key": "YQ=="}', timeout=1).read()

def raftdeck(line):
    return json.loads(subprocess.check_output(["raftdeck", *line.split(), "--json"]))

def struck():
    return [fault for fault in raftdeck("faults --all")["faults"] if fault["strikes"]]

def daemonize():
    if not os.fork():
        os.setsid()
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        if not os.fork():
            time.sleep(600)
        os._exit(0)
    os.wait()
"""


@pytest.fixture(autouse=True)
def _in_home(home, monkeypatch):
    monkeypatch.chdir(home)
    monkeypatch.setenv("PATH", f"{sys.prefix}/bin{os.pathsep}{os.environ['PATH']}")
    yield
    assert not list(home.glob("raftdeck/*")), "a run directory was left"


def program(text):
    """Return a command. It names the test's home, so that the fixture finds its survivors."""
    (path := Path("program.py").absolute()).write_text(PRELUDE + text)
    return "--", sys.executable, "-u", str(path)


def run(*arguments, **options):
    return run_raftdeck("run", *arguments, start_new_session=True, **options)


def stored(name):
    [path] = Path("raftdeck-runs").glob(f"*/{name}")
    return path


def problems():
    checks = json.loads(stored("results.json").read_bytes())["checks"]
    return {one["name"]: one["reason"] for one in checks if one["verdict"] != "pass"}


@contextmanager
def started(*arguments):
    command = [*RAFTDECK, "run", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.long(10, core=True)
def test_a_program_that_dies_fails_with_its_output_around_its_own_fault():
    text = """
assert "kvs" not in json.loads(connect("/v3/kv/range", b'{"key": "AA==", "range_end": "AA=="}'))
print("<a>")
raftdeck("node kill leader")
sys.exit("no" + input())
"""
    done = run(*SMALL, "--junit", "new/junit.xml", *program(text), input=" pizza\n")
    assert (done.returncode, done.stdout) == (1, "<a>\n"), done.stderr
    assert problems() == {"the command": "it exited with 1"}
    assert "no pizza" in ElementTree.parse("new/junit.xml").findtext(".//failure")
    page = stored("report.html").read_text().partition("Output of the command")[2]
    assert page.index("&lt;a&gt;") < page.index("node kill n1") < page.index("no pizza")


@pytest.mark.parametrize(
    "nodes",
    [
        pytest.param("--etcd", marks=pytest.mark.long(10)),
        pytest.param("--server=etcd", marks=pytest.mark.long(30)),
    ],
)
def test_the_nemesis_waits_for_the_first_connection(nodes, request):
    if "server" in nodes:
        request.getfixturevalue("pinned_etcd")
    text = """
time.sleep(2)  # longer than a nemesis waits
assert not struck()
while not [x for x in struck() if x["ended_unix_ms"]]:
    put_everywhere()
raftdeck("status --wait healthy=all")
put_everywhere()
"""
    done = run(nodes, "--nemesis", "kill", "--seed", 1, *program(text))
    assert done.returncode == 0, done.stderr
    assert "the command ran under node kill" in done.stderr
    assert not list(Path().glob("raftdeck-runs/*/data"))


@pytest.mark.long(30)
@pytest.mark.parametrize("nodes", ["--etcd", "--server=etcd"])
def test_a_program_that_sleeps_through_the_faults_on_an_open_connection_is_unknown(nodes, request):
    if "server" in nodes:
        request.getfixturevalue("pinned_etcd")
    Path("late.toml").write_text(
        'title = "Late"\nseconds = 6\nstep = [{at = 4, do = "node kill n3"}]'
    )
    text = """
from http.client import HTTPConnection
link = HTTPConnection(os.environ["ETCD_ENDPOINTS"].split(",")[0])
link.request("POST", "/v3/kv/put", b'{"key": "YQ=="}')
link.getresponse().read()
while not struck():
    time.sleep(0.5)
"""
    done = run(nodes, "--scenario", "late.toml", *program(text))
    assert done.returncode == 3, done.stderr
    assert problems() == {"coverage": "no request or open stream of the program met `node kill n3`"}
    assert "keep the program sending requests" in done.stderr


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("nodes", "variable"),
    [("--kafka", "KAFKA_BOOTSTRAP_SERVERS"), ("--server=etcd", "ETCD_ENDPOINTS")],
)
def test_probes_and_peers_that_reconnect_are_no_clients(nodes, variable, request):
    if "server" in nodes:
        request.getfixturevalue("pinned_etcd")
    script = (
        f"raftdeck node restart follower && raftdeck status --wait healthy=all && test ${variable}"
    )
    done = run(nodes, "sh", "-c", script)
    assert done.returncode == 3, done.stderr
    assert list(problems()) == ["connected"]
    assert variable in problems()["connected"]


@pytest.mark.long(10)
def test_a_program_that_ends_before_the_last_fault_of_a_scenario_is_unknown():
    Path("late.toml").write_text(
        'title = "Late"\nseconds = 200\nstep = [{do = "node pause n1", expect = "writes"},'
        ' {do = "node kill n1"}, {at = 100, do = "node start n1"}, {do = "node stop n1"}]'
    )
    text = "knock()\nwhile len(struck()) < 2: pass"
    done = run(*SMALL, "--scenario", "late.toml", *program(text))
    assert done.returncode == 3, done.stderr
    assert "before `node stop n1`; let it work for more than 100 s" in problems()["under faults"]
    assert 'not checked, because raftdeck writes nothing: expect = "writes"' in done.stderr


@pytest.mark.long(10)
def test_a_limit_that_needs_the_outcomes_of_writes_is_not_taken_for_kept():
    Path("gap.toml").write_text('title = "Gap"\nseconds = 1\n[invariants]\ngap_s_max = 5')
    done = run(*SMALL, "--scenario", "gap.toml", *program("put_everywhere()"))
    assert (done.returncode, list(problems())) == (3, ["gap_s_max"]), done.stderr


@pytest.mark.long(30)
def test_each_repetition_has_its_seed_which_decides_the_programs_own_faults(home):
    text = """
connect(variable="RAFTDECK_ENDPOINTS")
os.system("raftdeck node pause random --for 200ms 2>&1 | grep picked >> picks")
connect(variable="RAFTDECK_ENDPOINTS")
sys.exit(os.environ["RAFTDECK_SEED"] == "7")
"""
    options = "--server", toy_recipe(home), "-n", 2, "--json", *program(text)
    done = run("--seed", 7, "--repeat", 2, *options)
    runs = [(x["seed"], x["verdict"], x["exit_code"]) for x in json.loads(done.stdout)["runs"]]
    assert (done.returncode, runs) == (1, [(7, "fail", 1), (8, "pass", 0)])
    assert run("--seed", 8, *options).returncode == 0
    seven, eight, again = Path("picks").read_text().splitlines()
    assert seven != eight == again


@pytest.mark.long(10)
def test_the_nemesis_lets_a_slow_server_restart_before_its_next_fault(home):
    recipe = toy_recipe(home, 'command = "', """command = "sh -c 'sleep 1; exec $0 \\"$@\\"' """)
    text = """
import threading
def keep_busy():  # also while `struck` waits for its command
    while True: knock(variable="RAFTDECK_ENDPOINTS"); time.sleep(0.02)
threading.Thread(target=keep_busy, daemon=True).start()
while len(struck()) < 2: pass
"""
    nemesis = "--nemesis", "kill", "--nemesis-interval", 0.1, "--seed", 1
    done = run("--server", recipe, "-n", 1, *nemesis, *program(text))
    assert done.returncode == 0, done.stderr
    first, second, *_ = json.loads(stored("faults.json").read_bytes())
    assert second["began_unix_ms"] - first["began_unix_ms"] > 1_000


@pytest.mark.long(10, core=True)
def test_a_program_that_hangs_and_ignores_sigterm_fails_at_its_time_limit():
    done = run(*SMALL, "--time-limit", 0.5, "sh", "-c", "trap '' TERM; sleep 600")
    assert done.returncode == 1, done.stderr
    assert "exceeded its time limit of 0.5 s" in problems()["the command"]


@pytest.mark.long(10)
@pytest.mark.linux
def test_binary_output_passes_unchanged_and_a_daemon_is_killed(home):
    text = "connect(); daemonize(); open(1, 'wb').write(bytes(range(256)) * 40_000)"
    done = run(*SMALL, *program(text), text=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout == stored("output.log").read_bytes() == bytes(range(256)) * 40_000
    assert b"killed what the command left running" in done.stderr
    assert not processes_naming(str(home))


@pytest.mark.long(10)
@pytest.mark.linux
@pytest.mark.parametrize("moment", ["starting", "running"])
def test_sigkill_of_the_process_group_leaves_no_process_and_no_directory(home, moment):
    text = "daemonize(); raftdeck('node pause n1'); print(); time.sleep(600)"
    with started(*SMALL, *program(text)) as process:
        if moment == "running":
            assert process.stdout.readline()
        until(lambda: processes_naming(f"--run-dir {home}"))
        os.killpg(process.pid, signal.SIGKILL)
    until(lambda: not processes_naming(str(home)))
    assert not os.listdir("raftdeck-runs")


@pytest.mark.long(10)
@pytest.mark.linux
def test_sigkill_of_raftdeck_and_the_keeper_on_a_terminal_leaves_no_grandchild(home):
    text = """
daemonize()
if os.fork():
    raftdeck("node pause n1")
    print(f"keeper {os.getppid()}.")
time.sleep(600)
"""
    shell = "sh", "-c", '"$@"; echo spared; read line', "sh"  # it shares their process group
    with closing(Terminal([*shell, *RAFTDECK, "run", *SMALL, *program(text)])) as terminal:
        keeper = psutil.Process(int(terminal.await_text(r"keeper (\d+)\.")[1]))
        (raftdeck := keeper.parent()).suspend()
        keeper.kill()
        raftdeck.kill()
        terminal.await_text("spared")
        until(lambda: processes_naming(str(home)) == [terminal.process.pid])


@pytest.mark.long(10, core=True)
def test_a_command_that_cleans_the_directory_of_its_run_is_told_to_use_another():
    done = run(*SMALL, "--out", "target", "sh", "-c", "mv target gone; sleep 600")
    assert done.returncode == 4, done.stderr
    assert "choose an --out that the command does not clean" in done.stderr


@pytest.mark.long(10)
def test_sigterm_reaches_the_program_while_the_cluster_still_serves():
    text = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print(connect())))
print()
while True:
    time.sleep(0.1)
"""
    with started(*SMALL, "--junit", "junit.xml", *program(text)) as process:
        process.stdout.readline()
        process.terminate()
        assert b"etcdserver" in process.stdout.read()
        assert process.wait() == 130
    assert ElementTree.parse("junit.xml").getroot().get("errors") == "1"
    assert list(problems()) == ["complete"]


@pytest.mark.long(3)
def test_the_program_borrows_the_terminal_and_gets_each_ctrl_c_once():
    text = """
signal.signal(signal.SIGINT, lambda *_: os.write(1, b"interrupt!"))
print(os.get_terminal_size().columns, input("dish? ").upper())
word = input()
os.system("stty -echo -icanon")
print(word.upper())
time.sleep(600)
"""
    with closing(Terminal([*RAFTDECK, "run", *SMALL, *program(text)])) as terminal:
        for shown, keys in (("dish", "soup\n"), ("120 SOUP", "\x03"), ("interrupt!", "tea\n")):
            terminal.await_text(shown)
            terminal.press(keys)
        terminal.await_text("TEA")
        assert terminal.raw.count(b"interrupt!") == 1
        terminal.press("\x03")
        assert terminal.ends() == 130
        assert termios.tcgetattr(terminal.slave) == terminal.attributes
    assert "120 SOUP" in stored("report.html").read_text()


@pytest.mark.long(3)
def test_a_scenario_on_a_running_cluster_says_that_it_judges_no_other_client():
    Path("calm.toml").write_text('title = "Calm"\nseconds = 1')
    assert call_raftdeck("up", *SMALL, "--etcd-port", 0, "--detach").returncode == 0
    try:
        done = call_raftdeck("test", "calm.toml", "--cluster", "deck")
    finally:
        call_raftdeck("down")
    assert "for a verdict on your program, use: raftdeck run" in done.stdout
