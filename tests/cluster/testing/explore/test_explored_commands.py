"""`raftdeck run --explore`."""

import json
import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.support.commands import call_raftdeck, run_raftdeck

pytestmark = pytest.mark.process

PROGRAM = """
import json, os, sys
from urllib.request import urlopen

def call(path):
    address = os.environ["ETCD_ENDPOINTS"]
    with urlopen(f"http://{address}/v3/kv/{path}", b'{"key": "YQ=="}', timeout=60) as reply:
        return json.load(reply)

if sys.argv[1] == "check":  # the setup has written once
    writes = int(call("range")["kvs"][0]["version"]) - 1
    print("saved? We shall see.", flush=True)  # it must not read that
    told = sys.stdin.read().count("saved")
    sys.exit(not (writes == told == 1 if os.environ["RAFTDECK_EXIT_CODE"] == "0" else writes <= 1))
for left in reversed(range(int(sys.argv[1]))):
    try:
        call("put")
        sys.exit(print("saved"))
    except OSError:
        if not left:
            raise
"""


@pytest.fixture
def explore(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    program = [sys.executable, "program.py"]

    def run(*arguments, has_check=True, setup=""):
        setup = setup or f"{shlex.join(program)} 1"
        options = [
            "--etcd",
            "-n1",
            "--explore",
            "--without",
            "kill,lose-reply,twice,disconnect",
            "--setup",
            setup,
        ]
        options += ["--check", f"{shlex.join(program)} check -- 1"] * has_check
        done = run_raftdeck("run", *options, "--json", "--", *program, *arguments, cwd=tmp_path)
        print(done.stderr)
        return done

    return run


@pytest.mark.long(30, core=True)
def test_a_blind_retry_fails_and_its_line_repeats_only_that_run(explore, tmp_path):
    done = explore("2")
    (run,) = json.loads(done.stdout)["runs"]
    sentence = "fails if the first Put on `a` is applied and then answered with a timeout"
    assert (done.returncode, run["explore"]["failure"]) == (1, sentence)
    assert len(list((tmp_path / "raftdeck-runs").iterdir())) == 1
    words = shlex.split(re.search("repeat: raftdeck (.*)", done.stderr)[1])
    (again,) = json.loads(run_raftdeck(*words, cwd=tmp_path).stdout)["runs"]
    assert (again["explore"]["failure"], len(again["explore"]["tried"])) == (sentence, 1)


@pytest.mark.long(10)
def test_a_command_may_give_up_if_its_check_agrees(explore):
    done = explore("1")
    assert (done.returncode, len(json.loads(done.stdout)["runs"][0]["explore"]["tried"])) == (0, 4)


@pytest.mark.long(10)
def test_without_a_check_the_command_must_succeed(explore):
    done = explore("1", has_check=False)
    assert done.returncode == 1
    assert "HTTP Error 503" in done.stderr
    assert "is not applied" in json.loads(done.stdout)["runs"][0]["explore"]["failure"]


@pytest.mark.long(10)
def test_a_password_stays_in_the_script_that_repeats_the_run(explore, tmp_path):
    done = explore("1", "--password", "hunter2", has_check=False, setup="PASSWORD=hunter2 true")
    directory = Path(json.loads(done.stdout)["runs"][0]["report"]).parent
    assert f"repeat: sh {directory}/repro.sh" in done.stderr
    files = (tmp_path / directory).glob("*.*")
    assert [x.name for x in files if b"hunter2" in x.read_bytes()] == ["repro.sh"]


@pytest.mark.long(3)
def test_a_setup_that_fails_is_a_wrong_option(explore):
    done = explore("1", setup="echo no table; exit 7")
    assert done.returncode == 2
    assert re.search("--setup exited with 7.*no table", done.stderr, re.S)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--etcd --check true", "--check needs --explore"),
        ("--etcd --until true", "--until needs --explore"),
        ("--etcd --explore --copies 2", "--copies is for a service; say with --until"),
        ("--etcd --keep-going", "--keep-going needs --explore"),
        ("--etcd --explore --nemesis kill", "chooses the faults itself"),
        ("--etcd --explore --without kil", "there is no fault 'kil'"),
        ("--etcd --explore --fault client", "there is no command"),
        ("--server etcd --explore", "cannot run on a real server"),
    ],
)
def test_options_that_do_not_fit_are_refused_before_a_cluster_starts(options, text, tmp_path):
    done = call_raftdeck("run", *options.split(), "--out", tmp_path / "out", "--", "true")
    assert done.returncode not in (0, 1, 3)
    assert text in done.stderr
    assert not (tmp_path / "out").exists()
