"""What a program writes into its current directory never reaches the next run. The user gets what the command names."""

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from wasmtime import wat2wasm

from cluster.common.exits import Exit
from cluster.external.maelstrom.program import Command
from cluster.external.workdir.mirror import Mirror
from cluster.testing.sim.campaigns.guest_run import run_once
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from dashboard.cli.common.output import note
from tests.cluster.testing.sim.adapted import short, under_adapter
from tests.support.commands import call_raftdeck

STORE = """
import json, os, sys
assert json.load(open("../settings.json")) == json.load(open("config/node.json")) == 7
for line in sys.stdin:
    message = json.loads(line)
    body, path = message["body"], "data/state.json"
    kind, key = body["type"], str(body.get("key"))
    values, reply = json.load(open(path)) if os.path.exists(path) else {}, {}
    if kind in ("read", "cas") and key not in values: reply = {"type": "error", "code": 20}
    elif kind == "read": reply = {"value": values[key]}
    elif kind == "cas" and values[key] != body["from"]: reply = {"type": "error", "code": 22}
    elif kind != "init":
        with open(path, "w") as file: json.dump(values | {key: body.get("to", body.get("value"))}, file)
    reply = {"type": kind + "_ok", "in_reply_to": body["msg_id"]} | reply
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""
FILES = {"../settings.json": "7", "config/node.json": "7", "store.py": STORE, "notes": "mine"}
LEFT_OVER = str({str(key): -1 for key in range(200)}).replace("'", '"')


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    home = tmp_path / "user" / "project"
    for name in ("config", "data"):
        (home / name).mkdir(parents=True)
    monkeypatch.chdir(home)
    for name, text in FILES.items():
        Path(name).write_text(text)
    return home


def content(top):
    return {x.relative_to(top): x.is_file() and x.read_bytes() for x in top.rglob("*")}


def mirror_in(tmp_path, *arguments):
    (tmp_path / "place").mkdir()
    return Mirror(command_for([sys.executable, "store.py", *arguments]), tmp_path / "place")


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "change",
    [
        "echo 1 > state",
        "echo 1 > data/state",
        "echo 1 > ../state",
        "echo ours > notes",
        "rm -r notes store.py config ../settings.json",
        "mkdir -p new/closed && chmod 0 new/closed new",
        'rmdir data && ln -s "$HOME" data',
        'cd .. && rm -r project && ln -s "$HOME" project',
        'cd ../.. && rm -r user && ln -s "$HOME/.." user',
    ],
)
def test_a_change_stays_in_the_mirror_and_is_undone(change, home, tmp_path):
    mirror, before = mirror_in(tmp_path), content(home.parent)
    assert not mirror.restore()
    variables = {"HOME": str(home), "PATH": os.environ["PATH"]}
    subprocess.run(["sh", "-c", change], cwd=mirror.path, env=variables, check=True)
    assert mirror.restore()
    assert content(mirror.path.parent) == content(home.parent) == before
    shutil.rmtree(tmp_path / "place")
    assert content(home.parent) == before


def test_what_exceeds_the_limits_of_a_mirror_can_still_be_read(tmp_path):
    names = [*(f"file{x}" for x in range(300)), *(f"config/file{x}" for x in range(100))]
    for name in names:
        Path(name).write_text(name)
    Path("large").write_bytes(bytes(2 << 20))
    mirror = mirror_in(tmp_path)
    assert [(mirror.path / name).read_text() for name in names] == names
    assert (mirror.path / "large").is_symlink()


@pytest.mark.parametrize("is_home", [False, True])
def test_what_may_hold_secrets_is_not_copied(is_home, home, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(home if is_home else tmp_path))
    for name, mode in {".ssh": 0o700, ".data": 0o755}.items():
        Path(name).mkdir()
        Path(name).chmod(mode)
    Path(".netrc").touch()
    links = {x.name for x in mirror_in(tmp_path).path.glob(".*") if x.is_symlink()}
    assert links == ({".ssh", ".data", ".netrc"} if is_home else {".ssh"})


def test_a_crowded_parent_gets_links_only_for_its_files_and_what_the_command_names(
    home, tmp_path, monkeypatch
):
    monkeypatch.setattr("cluster.external.workdir.mirror._LINKS_MAX", 4)
    for name in ("a", "b", "c", "stores"):
        (home.parent / name).mkdir()
    mirror = mirror_in(tmp_path, "--data=../stores/x")
    assert sorted(os.listdir(mirror.path.parent)) == ["project", "settings.json", "stores"]


def test_a_crowded_directory_gets_no_mirror(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.external.workdir.mirror._HOME_ENTRIES_MAX", 3)
    mirror, command = mirror_in(tmp_path), command_for([sys.executable, "store.py"])
    mirror.keep_written(tmp_path / "kept")
    assert (mirror.entered(command), mirror.restore()) == (command, False)
    assert (mirror.changed_copies(), os.listdir(tmp_path / "place")) == ([], [])


@pytest.mark.parametrize(
    ("words", "stays"),
    [
        (("/usr/bin/go", "run", "main.go", "raft.go"), True),
        (("/usr/bin/cargo", "-q", "run"), True),
        (("/bin/sh", "-c", "exec uv run store.py"), True),
        (("./launch",), True),
        (("/bin/sh", "plain.sh"), False),
        (("/usr/bin/deno", "run", "node.ts"), False),
    ],
)
def test_a_tool_that_builds_the_project_stays_in_the_users_directory(words, stays, home, tmp_path):
    Path("launch").write_text("#!/bin/sh\nexec poetry run python store.py\n")
    Path("plain.sh").write_text("# faster than go run\nexec ./node\n")
    command = Command(words, str(home), None, 10)
    assert (Mirror(command, tmp_path).entered(command) == command) == stays


@pytest.mark.long(10)
@pytest.mark.process
def test_a_file_that_an_earlier_run_left_to_the_user_is_named_and_kept():
    Path("data/state.json").write_text(LEFT_OVER)
    profile = GuestProfile(under_adapter("store.py"), ("store.py",), nodes=1, nemesis=())
    campaign = run_seeds(profile, [1])
    assert campaign.verdict == "unknown"
    assert "starts with data/state.json from your directory" in campaign.undecided_text
    replayed = run_once(profile, profile.plan(1), note)
    assert (replayed.failure, replayed.unknown in campaign.undecided_text) == (None, True)
    assert Path("data/state.json").read_text() == LEFT_OVER


@pytest.mark.long(10)
@pytest.mark.process
def test_a_failure_names_a_file_that_the_program_keeps_beside_its_script():
    Path("store.py").write_text("open(__file__ + '.state', 'w').close()")
    profile = GuestProfile(under_adapter("store.py"), ("store.py",), nodes=1, nemesis=())
    assert run_seeds(profile, [1]).warnings[0].startswith("store.py.state changed in your")


@pytest.mark.long(10)
@pytest.mark.process
def test_parallel_seeds_and_a_replay_have_their_own_files(home):
    before, program = (
        content(home),
        ("-n1", "--nemesis=none", "--bin", sys.executable, "--", "store.py"),
    )
    for words in (("run", "--seeds=6", "--jobs=2"), ("replay", "3")):
        answer = call_raftdeck("sim", *words, "--rate=10", *program)
        assert (answer.returncode, "warning" in answer.stderr) == (Exit.HELD, False), answer
        assert answer.stderr.count("discarded what the program wrote to data/state.json;") == 1
    assert content(home) == before


@pytest.mark.long(10)
@pytest.mark.process
def test_a_test_on_real_processes_starts_clean_and_keeps_the_files_in_its_report(
    home, tmp_path, caplog
):
    before = content(home)
    flags = (
        "-w",
        "lin-kv",
        "--nodes=1",
        "--time-limit=2",
        "--rate=30",
        "--out",
        str(tmp_path / "out"),
    )
    for _ in range(2):
        answer = call_raftdeck("test", *flags, "--bin", sys.executable, "--", "store.py")
        assert answer.returncode == Exit.HELD, answer
    assert caplog.text.count("wrote data/state.json in") == 2
    assert content(home) == before
    assert len([*tmp_path.glob("out/**/cwd/data/state.json")]) == 2


def run_in_mirror(line, *arguments):
    """Run a line of the shell as a program with these arguments. Return the files that the user does not get."""
    with tempfile.TemporaryDirectory() as place:
        mirror = mirror_in(Path(place), *arguments)
        subprocess.run(["sh", "-ec", line], cwd=mirror.path, check=True)
        mirror.deliver()
        return mirror.undelivered()


@pytest.mark.parametrize(
    ("word", "path"),
    [
        ("trace.log", "trace.log"), ("--log=./trace", "trace"), ("-otrace", "trace"), ("my trace", "my trace"),
        ("./node 2>>trace", "trace"), ("../trace", "../trace"), ("data/", "data/trace"), ("new", "new/n0/trace"),
    ],
)  # fmt: skip
def test_a_named_log_has_the_lines_of_all_runs_and_no_run_sees_it(word, path):
    line = f"test ! -e '{path}' -a ! -e new; mkdir -p new/n0; echo ran >> '{path}'; touch x ../y"
    for _ in range(3):
        assert sorted(run_in_mirror(line, word)) == ["../y", "x"]
    assert Path(path).read_text() == "ran\n" * 3


def test_a_named_document_is_that_of_the_last_run():
    for number in "12":
        run_in_mirror(f"test ! -e state; echo [{number}] > new; mv new state", "state")
    assert Path("state").read_text() == "[2]\n"


@pytest.mark.parametrize(("how", "result"), [(">>", "minex\nx\n"), (">", "x\n")])
def test_each_run_starts_with_the_users_own_version_of_a_named_file(how, result):
    for _ in range(2):
        run_in_mirror(f'test "$(cat notes)" = mine; echo x {how} notes', "notes")
    assert Path("notes").read_text() == result
    Path("notes").write_text("edited")
    for _ in range(2):
        run_in_mirror('test "$(cat notes)" = edited; echo x > notes', "notes")


@pytest.mark.parametrize(
    ("name", "before", "written", "after"),
    [
        ("a.csv", "", "op,p99\nget,1\n", "op,p99\nget,1\n"), ("a.csv", "", "get,1\n", "get,1\nget,1\n"),
        ("a.csv", "ms\n", "ms\n1\n", "ms\n1\n1\n"), ("a.yaml", "", "a: 1\n", "a: 1\n"),
        ("a.toml", "a=1\n", "a=1\nb=2\n", "a=1\nb=2\n"), ("count", "1", "12", "12"),
    ],
)  # fmt: skip
def test_two_runs_are_joined_only_in_a_log(name, before, written, after):
    Path(name).write_text(before)
    for _ in range(2):
        run_in_mirror(f"printf '{written}' > {name}", name)
    assert Path(name).read_text() == after


@pytest.mark.parametrize("name", ["notes", "new"])
def test_an_edit_during_a_run_is_kept(name, home, caplog):
    run_in_mirror(f"echo ran >> {name}; printf edited > {home / name}", name)
    assert Path(name).read_text() == "edited"
    assert Path(f"{name}.from-raftdeck").read_text().endswith("ran\n")
    assert f"{name}.from-raftdeck" in caplog.text


def test_no_run_inherits_a_file_where_times_are_whole_seconds(monkeypatch):
    def utime(path, times=None, *, ns=(), real=os.utime, **more):
        real(path, times or tuple(x // 10**9 for x in ns) or None, **more)

    monkeypatch.setattr(os, "utime", utime)
    for _ in range(2):
        run_in_mirror('test "$(cat notes*)" = mine; echo x > notes', "notes")
    assert Path("notes.from-raftdeck").read_text() == "x\n"


@pytest.mark.parametrize("step", ["restore", "deliver"])
def test_ctrl_c_in_a_copy_leaves_the_users_file_whole(step, home, tmp_path, monkeypatch):
    def copy(source, target, real=shutil.copyfile, **more):
        real(source, target, **more)
        if source == (home if step == "restore" else mirror.path) / "notes":
            os.truncate(target, 1)
            raise KeyboardInterrupt

    mirror, before = mirror_in(tmp_path, "notes"), content(home)
    (mirror.path / "notes").write_text("ours")
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "copyfile", copy)
        with pytest.raises(KeyboardInterrupt):
            getattr(mirror, step)()
    mirror.deliver()
    assert content(home) == before


@pytest.mark.parametrize("line", ["mv notes notes2", "rm .notes.before-raftdeck"])
def test_a_result_is_an_input_after_a_move_or_without_its_backup(line):
    run_in_mirror("echo x > notes", "notes")
    subprocess.run(line.split(), check=True)
    run_in_mirror("grep x notes*")


@pytest.mark.parametrize("link", [os.link, os.symlink])
@pytest.mark.parametrize("name", ["alias", "../alias"])
def test_a_delivery_to_a_link_hides_neither_of_its_names(link, name, home):
    link(home / "notes", name)
    line = f'grep mine notes; test "$(cat {name})" = mine; echo mine2 > new; mv new {name}'
    for _ in range(2):
        run_in_mirror(line, name)
    assert Path(name).read_text().startswith("mine2")


def test_a_later_command_names_the_results_that_it_hides(home):
    run_in_mirror("echo x | tee notes data/state ../trace", "notes", "data", "../trace")
    said = []
    adapted(Command(("/nowhere/node", "../trace"), str(home), None, 10), said.append)
    assert "earlier runs wrote to ../trace, data/state, notes;" in said[0]


def test_parallel_runs_lose_no_line_of_a_named_log():
    line = "mkdir logs; echo ran >> logs/n0"
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: run_in_mirror(line, "logs"), range(12)))
    assert Path("logs/n0").read_text() == "ran\n" * 12


@pytest.mark.long(3, core=True)
@pytest.mark.process
@pytest.mark.parametrize(
    "words",
    [
        "sim run --seeds=4 --jobs=2 --nemesis=none",
        "sim replay 3 --nemesis=none",
        "test --seconds=2",
    ],
)
def test_each_command_delivers_named_state_and_starts_without_it(words, caplog):
    run_in_mirror(f"echo '{LEFT_OVER}' > data/state.json", "data")
    program = ("--bin", sys.executable, "--", "store.py", "--data=data")
    answer = call_raftdeck(*words.split(), "-w", "lin-kv", "-n1", "--rate=30", *program)
    assert answer.returncode == Exit.HELD, answer
    said = answer.stderr + caplog.text
    assert said.count("state.json") == said.count("earlier runs wrote to data/state.json") == 1
    assert "-1" not in Path("data/state.json").read_text()


@pytest.mark.long(3, core=True)
@pytest.mark.process
@pytest.mark.parametrize("script", ["store.py", "src/store.py"])
def test_a_script_finds_itself_below_the_current_directory_and_writes_beside_itself(script):
    Path("src").mkdir()
    own = f"assert os.path.relpath(os.path.realpath(__file__), os.getcwd()) == {script!r}"
    Path(script).write_text(f"import os; {own}; open(__file__ + '.log', 'w').close(){STORE}")
    with Processes(under_adapter(script)) as processes:
        first, second = (run_guest(short("lin-kv", 1), processes) for _ in range(2))
    assert (second.failure, second.digest) == (None, first.digest)
    assert Path(f"{script}.log").exists()


# It opens a path below "/", and exits with 100 plus the error.
OPENER = """(module
  (import "wasi_snapshot_preview1" "path_open"
    (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (data (i32.const 16) "{path}")
  (func (export "_start") (call $exit (i32.add (i32.const 100)
    (call $open (i32.const 3) (i32.const 1) (i32.const 16) (i32.const {size}) (i32.const {create})
      (i64.const {rights}) (i64.const 0) (i32.const 0) (i32.const 8))))))"""


@pytest.mark.long(1)
@pytest.mark.process
@pytest.mark.parametrize(("path", "create"), [("store.py", 0), ("code/x.py", 0), ("state", 1)])
def test_webassembly_reads_the_users_files_and_writes_to_the_mirror(path, create, home):
    Path("code").mkdir()
    Path("code/x.py").touch()
    text = OPENER.format(path=path, size=len(path), create=create, rights=64 if create else 2)
    Path("x.wasm").write_bytes(wat2wasm(text))
    before = content(home)
    with Processes(adapted(command_for(["x.wasm"]), print)) as processes:
        assert "exited with code 100" in run_guest(short("echo", 1), processes).failure.text
    assert content(home) == before
