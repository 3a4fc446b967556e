"""The adapter for WASI: with tiny modules, and with Go programs that know nothing of the simulator."""

import os
import subprocess
from pathlib import Path

import pytest
from wasmtime import wat2wasm

from cluster.common.exits import Exit
from cluster.external.maelstrom.journal import Step
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.directories import directory_and_cache  # noqa: F401
from tests.support.commands import call_raftdeck
from tests.support.pinned import offline_go
from tests.support.suites import sized
from tests.support.tools import need

pytestmark = pytest.mark.process
NODES = Path(__file__).parents[1] / "kinds" / "program" / "nodes"
WASI = {"GOOS": "wasip1", "GOARCH": "wasm"}
WORKLOADS = {"broadcast": "broadcast", "counter": "g-counter", "ids": "unique-ids"}
# It answers init. Then it copies stdin to stderr with blocking reads, and sleeps 250 ms after each.
SLEEPER = r"""(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\00\01\00\00\43\00\00\00")
  (data (i32.const 256) "{\"src\":\"n0\",\"dest\":\"c0\",\"body\":{\"type\":\"init_ok\",\"in_reply_to\":1}}\n")
  (func (export "_start")
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
    (i64.store (i32.const 88) (i64.const 250_000_000))
    (loop $again
      (i32.store (i32.const 4) (i32.const 4096))
      (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 4)))
      (drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 8)))
      (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 8)))
      (br $again))))"""
CALLER = """(module
  (import "wasi_snapshot_preview1" "sock_shutdown" (func $socket (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (func (export "_start") %s))"""
# It opens a path in the node's directory, makes a call with the descriptor, and exits with 100 plus their errors.
OPENER = r"""(module
  (import "wasi_snapshot_preview1" "path_open"
    (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_sync" (func $sync (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\10\00\00\00\01\00\00\00")
  (data (i32.const 16) "{path}")
  (func (export "_start")
    (call $exit (i32.add (i32.const 100) (i32.add
      (call $open (i32.const 4) (i32.const 0) (i32.const 16) (i32.const 1) (i32.const {create})
        (i64.const {rights}) (i64.const 0) (i32.const {flags}) (i32.const 8))
      (call {call} (i32.load (i32.const 8)) {rest}))))))"""
ENVIRONMENT = dict(os.environ)
"""With Go's caches in their usual places."""


def built(directory, target, source="."):
    need("go")
    program = str(Path("program").absolute())
    command = ["go", "build", "-buildvcs=false", "-o", program, source]
    subprocess.run(command, cwd=directory, env=ENVIRONMENT | target, check=True)
    return program


def profile_of(program, workload, **options):
    return GuestProfile(adapted(command_for([program]), print), (program,), workload, **options)


@pytest.mark.long(1)
def test_a_module_sleeps_on_virtual_time_and_sees_plain_messages():
    Path("sleeper").write_bytes(wat2wasm(SLEEPER))
    profile = profile_of("sleeper", "echo", nodes=1, nemesis=())
    with Processes(profile.command) as processes:
        run, again = (run_guest(profile.plan(1), processes, journal=True) for _ in range(2))
    steps = [each for each in run.journal if isinstance(each, Step)]
    assert next(step.at_ns for step in steps if step.cause is None) == 250_000_000
    seen = "".join(step.stderr for step in steps)
    assert [x for x in ("init", "echo", "now", "seed", "tick") if f'"{x}"' in seen] == [
        "init",
        "echo",
    ]
    assert (again.resets, again.digest) == (1, run.digest)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "source",
    [
        OPENER.format(path=".", create=2, rights=2, flags=0, call="$sync", rest=""),
        OPENER.format(
            path="f",
            create=1,
            rights=64,
            flags=16,
            call="$write",
            rest="(i32.const 0) (i32.const 1) (i32.const 12)",
        ),
    ],
    ids=["a sync of the directory", "a write with O_SYNC"],
)
def test_a_module_can_make_its_files_durable_in_every_usual_way(source):
    Path("store.wasm").write_bytes(wat2wasm(source))
    profile = profile_of("store.wasm", "echo", nodes=1, nemesis=())
    with Processes(profile.command) as processes:
        assert "exited with code 100" in run_guest(profile.plan(1), processes).failure.text


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("source", "code", "words"),
    [
        (CALLER % "(drop (call $socket (i32.const 9) (i32.const 1)))", Exit.USAGE, "uses a socket"),
        (CALLER % "(call $exit (i32.const 7))", Exit.FAILED, "exited with code 7"),
        (CALLER % "unreachable", Exit.FAILED, "unreachable"),
        ('(module (import "gojs" "debug" (func)))', Exit.USAGE, "GOOS=wasip1"),
        ("(component)", Exit.USAGE, "WASI preview 1"),
        ("(module)", Exit.USAGE, "is a library"),
    ],
    ids=["socket", "exit", "trap", "browser", "component", "library"],
)
def test_a_module_that_cannot_run_is_told_why(source, code, words):
    Path("unfit.wasm").write_bytes(wat2wasm(source))
    answer = call_raftdeck("sim", "replay", "1", "--bin", "unfit.wasm")
    assert words in answer.stdout + answer.stderr
    assert answer.returncode == code


@pytest.mark.long(30)
@pytest.mark.parametrize("name", WORKLOADS)
def test_a_go_program_holds_and_repeats_its_history_in_another_environment(name, monkeypatch):
    profile = profile_of(built(NODES / "go" / name, WASI), WORKLOADS[name], nodes=3)
    with Processes(profile.command) as processes:
        runs = [run_guest(profile.plan(seed), processes) for seed in (1, 2, 3)]
    assert [(run.failure, run.unknown) for run in runs] == [(None, "")] * 3
    monkeypatch.setenv("PADDING", "x" * 50_000)
    again = profile.run_fresh(profile.plan(3))
    assert (again.history, again.digest) == (runs[2].history, runs[2].digest)


@pytest.mark.long(30)
@pytest.mark.parametrize("target", [{}, WASI], ids=["native", "wasi"])
@pytest.mark.parametrize("name", WORKLOADS)
def test_a_go_program_holds_on_real_time(name, target):
    options = ("-w", WORKLOADS[name], "--node-count=3", "--time-limit=3", "--rate=20", "--settle=3")
    answer = call_raftdeck("test", *options, "--bin", built(NODES / "go" / name, target))
    assert answer.returncode == Exit.HELD, answer


@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("flaw", "words"),
    [
        ("busy", "was busy with one step"),
        ("clock", "without a look at stdin"),
        ("log", "its last output on stdout: '/tmp/log"),
        ("signal", "signal.Notify"),
        ("socket", "opens a socket"),
    ],
)
def test_a_go_program_that_cannot_run_is_told_why(flaw, words):
    answer = call_raftdeck(
        "sim",
        "run",
        "--jobs=1",
        "--no-shrink",
        "--seeds=1",
        "--bin",
        built(NODES / "go" / "unfit", WASI),
        "--",
        flaw,
    )
    assert words in answer.stderr
    assert answer.returncode != Exit.HELD


@pytest.mark.long(10)
def test_the_go_skeleton_reports_its_status_and_makes_no_progress():
    assert "go build my_raft.go" in call_raftdeck("lesson", "--copy", "skeleton-go").stderr
    profile = profile_of(built(".", WASI, "my_raft.go"), "lin-kv", nodes=3, nemesis=())
    assert "n1 is follower in term 0" in profile.run_fresh(profile.plan(1)).failure.text


@pytest.mark.long(100)
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("target", "seeds"), [({}, sized(50, 1000)), (WASI, 3)], ids=["native", "wasi"]
)
def test_a_node_around_etcds_raft_holds(target, seeds):
    program = built(NODES / "etcd_raft", target | offline_go(NODES / "etcd_raft"))
    answer = call_raftdeck("sim", "run", f"--seeds={seeds}", "--bin", program)
    assert answer.returncode == Exit.HELD, answer
    assert "warning" not in answer.stderr
    assert "MsgPreVote" in answer.stdout
