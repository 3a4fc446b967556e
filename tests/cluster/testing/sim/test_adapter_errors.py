"""An error inside an adapter leaves a run without a verdict. An error of the program fails it."""

import sys
from pathlib import Path

import pytest
from wasmtime import wat2wasm

from cluster.common.exits import Exit
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.adapted import run_source, short, under_adapter
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from tests.support.commands import call_raftdeck

pytestmark = pytest.mark.process
BEGIN = """import os, queue, select, sys, threading, time
scheduler = sys.modules["raftdeck_adapter.scheduler"].scheduler
def caught(job):
    try: job()
    except BaseException: pass
def in_thread(job):
    thread = threading.Thread(target=caught, args=[job]); thread.start(); thread.join()
"""
BROKEN_TIMERS = "scheduler._numbers = None\n"
IN_A_THREAD = f"{BEGIN}{BROKEN_TIMERS}in_thread(lambda: time.sleep(1))"
BROKEN_GEVENT = """type(scheduler.timer(0)).__bool__ = lambda call: call.pending
lock = threading.Lock(); lock.acquire()
def hold():
    with lock: pass
for _ in range(2): threading.Thread(target=hold).start()
time.sleep(1); lock.release(); caught(lambda: time.sleep(1))"""
BROKEN_ARRAYS = "Array.prototype.findLastIndex = null;"


def assert_is_unknown(run, words):
    assert run.failure is None
    assert "an error in raftdeck's adapter" in run.unknown
    assert words in run.unknown


@pytest.mark.long(1, core=True)
def test_an_error_of_the_adapter_is_unknown_although_a_thread_catches_it():
    assert_is_unknown(run_source("x.py", IN_A_THREAD), "TypeError")


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "source", "words"),
    [
        ("x.py", f"{BEGIN}{BROKEN_TIMERS}time.sleep(1)", "scheduler.py"),
        ("x.py", f"{BEGIN}{BROKEN_TIMERS}caught(lambda: threading.Event().wait(1))", "TypeError"),
        ("x.py", f"{BEGIN}scheduler.conditions = None\ncaught(lambda: time.sleep(1))", "TypeError"),
        ("x.py", f"{BEGIN}q = queue.Queue(); q._raftdeck = None\ncaught(q.get)", "AttributeError"),
        (
            "x.py",
            BEGIN + BROKEN_GEVENT,
            "AssertionError",
        ),
        ("x.js", f"{BROKEN_ARRAYS} setTimeout(() => {{}}, 1);", "findLastIndex"),
        ("x.js", f"{BROKEN_ARRAYS} try {{ setTimeout(() => {{}}, 1); }} catch {{}}", "TypeError"),
        (
            "x.js",
            f"setInterval(() => {{}}, 1); {BROKEN_ARRAYS} process.on('uncaughtException', () => {{}});",
            "TypeError",
        ),
    ],
    ids=["uncaught", "event", "hub", "queue", "gevent", "js", "js-caught", "js-handler"],
)
def test_each_error_of_an_adapter_is_unknown(name, source, words):
    assert_is_unknown(run_source(name, source), words)


MODULE = """(module
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func $start (export "_start") %s))"""
BEYOND_MEMORY = "(drop (call $random (i32.const 65535) (i32.const 8)))"


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("body", "words"), [(BEYOND_MEMORY, "_random"), ("(call $start)", "nested")]
)
def test_an_error_of_the_adapter_for_wasi_is_unknown(body, words):
    Path("x.wasm").write_bytes(wat2wasm(MODULE % body))
    with Processes(adapted(command_for(["x.wasm"]), print)) as processes:
        assert_is_unknown(run_guest(short("echo", 1), processes), words)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("body", "code"), [(BEYOND_MEMORY, Exit.UNKNOWN), ("unreachable", Exit.FAILED)]
)
def test_on_real_time_only_a_trap_of_the_program_is_a_failure(body, code):
    Path("x.wasm").write_bytes(wat2wasm(MODULE % body))
    answer = call_raftdeck("test", "-w", "echo", "--nodes=1", "--time-limit=1", "--bin", "x.wasm")
    assert answer.returncode == code, answer
    assert ("raftdeck's adapter failed" in answer.stdout + answer.stderr) == (code == Exit.UNKNOWN)


WRONG_CALLS = """
for call in [
    lambda: time.sleep(-1), lambda: time.sleep("1"), lambda: time.sleep(float("nan")),
    lambda: threading.Lock().release(), lambda: threading.Event().wait("1"),
    lambda: threading.Lock().acquire(False, 1), lambda: threading.local().missing,
    lambda: queue.Queue().get_nowait(), lambda: queue.Queue().get(timeout=0.1),
    lambda: queue.Queue().task_done(), lambda: queue.Queue().get(timeout="1"),
    lambda: os.write(1, "text"), lambda: os.read(999, 1), lambda: open("missing"),
    lambda: select.select([None], [], [], 0), lambda: select.poll().unregister(9),
    lambda: threading.current_thread().join(), lambda: threading.current_thread().start(),
]:
    try: call()
    except Exception: continue
    os._exit(5)
def deep(): time.time(); deep()
caught(deep); in_thread(deep)
threading.Lock().release()"""
WRONG_CALLS_JS = """
const { randomBytes, randomFillSync } = require("crypto");
const deep = () => Date.now() + deep();
for (const call of [() => setTimeout(1), () => randomBytes(-1), () => randomFillSync(), deep]) {
  try { call(); } catch { continue; }
  process.exit(5);
}
setTimeout(() => null.field, 5);"""


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "source", "words"),
    [("x.py", BEGIN + WRONG_CALLS, "RuntimeError"), ("x.js", WRONG_CALLS_JS, "null.field")],
    ids=["py", "js"],
)
def test_a_wrong_call_is_an_error_of_the_program(name, source, words):
    run = run_source(name, source)
    assert (run.unknown, run.failure.kind) == ("", "no crash")
    assert "exited with code 1" in run.failure.text
    assert words in run.failure.text


@pytest.mark.long(3)
def test_a_thread_that_spins_is_unknown_only_if_another_could_run():
    spin = "import threading\nnews = []\n{}\nwhile not news: pass"
    run = run_source(
        "x.py", spin.format("threading.Timer(1, news.append, [1]).start()"), timeout_s=10
    )
    assert run.failure is None
    assert "cannot interrupt" in run.unknown
    assert "while not news" in run.unknown
    assert run_source("x.py", spin.format(""), timeout_s=10).failure.kind == "hang"


@pytest.mark.long(3)
def test_a_campaign_ends_as_unknown_at_the_first_error_of_its_adapter():
    Path("x.py").write_text(
        "import json, sys, time\n"
        "for line in sys.stdin:\n"
        "    m = json.loads(line); body = m['body']\n"
        "    if body['type'] == 'echo':\n"
        "        sys.modules['raftdeck_adapter.scheduler'].scheduler._numbers = None\n"
        "        time.sleep(1)\n"
        "    reply = {'type': 'init_ok', 'in_reply_to': body['msg_id']}\n"
        "    print(json.dumps({'src': m['dest'], 'dest': m['src'], 'body': reply}), flush=True)"
    )
    flags = "-w", "echo", "-n", "1", "--seeds=50", "--jobs=1"
    answer = call_raftdeck("sim", "run", *flags, "--bin", sys.executable, "--", "x.py")
    assert answer.returncode == Exit.UNKNOWN
    assert "1 of 1 seeds have no verdict; for example, n0 was stopped by an error" in answer.stdout
    assert "elections" not in answer.stdout


@pytest.mark.long(3)
@pytest.mark.parametrize("others", [0, 1])
def test_a_wait_in_native_code_is_a_hang_only_without_other_threads(others):
    source = f"""{BEGIN}import socket
ends = socket.socketpair()
for _ in range({others}): threading.Timer(0.01, ends[1].send, [b"x"]).start()
ends[0].recv(1)"""
    run = run_source("x.py", source, timeout_s=3)
    assert (run.failure is None) == bool(others)
    assert "ends[0].recv(1)" in (run.unknown or run.failure.text)


LOCKED = """import sqlite3
first, second = (sqlite3.connect("x.db", timeout=0.002, check_same_thread=False) for _ in "ab")
first.execute("begin immediate")
for _ in range({others}): threading.Timer(0.001, first.commit).start()
second.execute("begin immediate")"""
TAKEN = """import multiprocessing
lock = multiprocessing.get_context("fork").Semaphore(0)
for _ in range({others}): threading.Timer(0.001, lock.release).start()
assert lock.acquire(timeout=2)"""


@pytest.mark.long(3)
@pytest.mark.parametrize("others", [0, 1])
@pytest.mark.parametrize("source", [LOCKED, TAKEN], ids=["sqlite", "semaphore"])
def test_a_crash_after_a_wait_on_real_time_counts_only_without_other_threads(source, others):
    run = run_source("x.py", BEGIN + source.format(others=others))
    assert (run.failure and run.failure.kind) == (None if others else "no crash")
    assert ("waited on real time" in run.unknown) == bool(others)
    assert source.splitlines()[-1] in (run.unknown or run.failure.text)


@pytest.mark.long(3)
def test_a_wait_on_real_time_spoils_no_pass():
    Path("x.py").write_text(
        f"{BEGIN}import json\ncaught(lambda: exec({LOCKED.format(others=1)!r}, globals()))\n"
        "for line in sys.stdin:\n"
        "    m = json.loads(line); body = m['body']\n"
        "    body |= {'type': body['type'] + '_ok', 'in_reply_to': body['msg_id']}\n"
        "    print(json.dumps({'src': m['dest'], 'dest': m['src'], 'body': body}), flush=True)"
    )
    with Processes(under_adapter("x.py")) as processes:
        run = run_guest(short("echo", 1), processes)
    assert (run.failure, run.unknown) == (None, "")
