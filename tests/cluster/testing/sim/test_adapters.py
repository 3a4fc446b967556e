"""Ordinary Python and JavaScript programs run unchanged on virtual time, or are told why they cannot."""

import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.common.exits import Exit
from cluster.testing.sim.guests.adapters.runtimes import ADAPTERS
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, RefusedError, command_for
from cluster.testing.sim.guests.world import run_guest
from dashboard.course import own_raft
from tests.cluster.testing.sim.adapted import (
    ECHO_JS,
    NODES,
    interpreter,
    run_source,
    short,
    under_adapter,
)
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from tests.support.commands import call_raftdeck
from tests.support.tools import need
from wal.common.quantities import SECOND

pytestmark = pytest.mark.process
PROGRAMS = {
    "ordinary/ids.py": "unique-ids",
    "ordinary/streams.py": "broadcast",
    "ordinary/threads.py": "g-set",
    "ordinary/ids.cjs": "unique-ids",
    "ordinary/counter.mjs": "g-counter",
    "broadcast.js": "broadcast",
}


@pytest.fixture
def without_gevent():
    """Hide gevent from a program in this directory."""
    Path("gevent.py").write_text("raise ImportError")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path.cwd()))
        yield


def assert_repeats(command, plan):
    """Compare a run in new processes with one after another seed. Return the number of processes."""
    with Processes(command) as processes:
        first, other, again = (run_guest(replace(plan, seed=n), processes) for n in (1, 2, 1))
    assert [(run.failure, run.unknown) for run in (first, other, again)] == [(None, "")] * 3
    assert (again.digest, again.history) == (first.digest, first.history)
    return processes.started


@pytest.mark.parametrize(
    "name",
    [pytest.param(x, marks=() if "streams" in x else pytest.mark.long(10)) for x in PROGRAMS],
)
def test_an_ordinary_program_passes_and_repeats_its_history_after_a_reset(name):
    assert assert_repeats(under_adapter(NODES / name), short(PROGRAMS[name])) == 2


@pytest.mark.long(3)
@pytest.mark.parametrize("name", PROGRAMS)
def test_the_same_program_passes_on_real_time(name):
    flags = "-w", PROGRAMS[name], "--nodes=2", "--time-limit=2", "--rate=20", "--settle=2"
    answer = call_raftdeck("test", *flags, "--bin", interpreter(name), "--", str(NODES / name))
    assert answer.returncode == 0, answer.stdout


@pytest.mark.long(3)
def test_a_loop_around_select_gets_its_timeouts():
    assert_repeats(under_adapter(NODES / "small.py", "g-set"), short("g-set"))


@pytest.mark.long(3)
@pytest.mark.parametrize("has_gevent", [True, False])
@pytest.mark.parametrize("way", ["reader", "executor", "pool", "to_thread"])
def test_asyncio_can_read_stdin_in_each_usual_way(way, has_gevent, request):
    if not has_gevent:
        request.getfixturevalue("without_gevent")
    assert_repeats(under_adapter(NODES / "ordinary/streams.py", way), short("broadcast", 1))


@pytest.mark.long(3)
def test_a_global_that_cannot_be_removed_gives_each_life_a_new_process():
    Path("x.js").write_text(f"Object.defineProperty(globalThis, 'x', {{ value: [] }});{ECHO_JS}")
    assert assert_repeats(under_adapter("x.js"), short("echo", 1)) == 3


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("name", "source", "words"),
    [
        ("x.py", "import socket\nsocket.socket().bind(('127.0.0.1', 0))", "a socket"),
        ("x.py", "import subprocess\nsubprocess.run('true')", "another process"),
        ("x.py", "import threading\nthreading.Thread().start()", "need gevent"),
        ("x.py", "\nimport uvloop", "event loop of asyncio"),
        ("x.js", "\nrequire('net').createServer().listen(0, '127.0.0.1');", "a socket"),
        ("x.mjs", "import { execSync } from 'child_process';\nexecSync('true');", "process"),
    ],
)
def test_what_cannot_be_simulated_is_refused_with_its_line(name, source, words, without_gevent):
    with pytest.raises(RefusedError, match=rf'(?s){words}.*{name}(", line |:)2'):
        run_source(name, source)


@pytest.mark.long(3)
def test_an_endless_loop_is_a_hang_whose_advice_does_not_ask_for_done():
    failure = run_source("x.js", "for (;;);", timeout_s=1).failure
    assert failure.kind == "hang"
    assert "busy loop" in failure.text
    assert "done" not in failure.text


@pytest.mark.long(3)
def test_a_crash_ends_with_the_programs_own_error():
    source = "import asyncio\nasync def main(): 1 / 0\nasyncio.run(main())"
    assert re.search(r"(?s)code 1.*division by zero$", run_source("x.py", source).failure.text)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("/v/python3.13 -u -X dev x.py -a", "/v/python3.13 -u -X dev @ x.py -a"),
        ("/v/python -m package", "/v/python @ -m package"),
        ("/v/node --no-warnings x.js", "/v/node @ --no-warnings x.js"),
        ("#!/usr/bin/env -S A=1 python3 -u", "/usr/bin/env -S A=1 python3 -u @ node"),
        ("#! /v/nodejs", "/v/nodejs @ node"),
        ("#!/bin/sh", None),
        ("#!/usr/bin/env python3\r", None),
        ("/v/python3 -c pass", None),
        ("/v/node", None),
    ],
)
def test_the_adapter_goes_between_the_users_interpreter_and_script(line, expected):
    Path("node").write_text(f"{line}\n")
    words = ("node",) if line.startswith("#!") else tuple(line.split())
    found = ADAPTERS["Python"].wrap(words) or ADAPTERS["Node.js"].wrap(words)
    adapter = r"[^\0]*__main__\.py\0[^\0]*|--require\0[^\0]*"
    assert (found and re.sub(adapter, "@", "\0".join(found)).replace("\0", " ")) == expected


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("name", "is_adapted"),
    [("virtual.py", False), ("missing.py", False), ("ordinary/ids.py", True)],
)
def test_only_a_program_that_needs_an_adapter_gets_one(name, is_adapted):
    command, said = command_for([sys.executable, NODES / name, "echo"], 60), []
    assert (adapted(command, said.append) is not command) == is_adapted
    assert ["adapter for Python" in text for text in said] == [True] * is_adapted


@pytest.mark.long(3)
def test_a_campaign_announces_the_adapter_and_finds_the_bug_of_an_unchanged_program():
    program = "--bin", interpreter("x.js"), "--", str(NODES / "broadcast.js"), "wrong"
    flags = "-w", "broadcast", "--nodes=2", "--nemesis=partition", "--rate=2", "--jobs=1"
    answer = call_raftdeck("sim", "run", *flags, *program)
    assert answer.returncode == Exit.FAILED
    assert "adapter for Node.js" in answer.stderr
    assert "raftdeck sim replay" in answer.stdout


@pytest.mark.long(3)
def test_the_javascript_skeleton_has_the_methods_of_the_lessons_and_elects_nobody():
    path = own_raft.copy("skeleton-js", Path())
    for name in own_raft.methods(own_raft.skeleton()):
        assert f"\n  {name.replace('_', '')}(" in path.read_text().lower()
    with Processes(under_adapter(path)) as processes:
        assert "n1 is follower in term 0" in run_guest(short("lin-kv"), processes).failure.text


@pytest.mark.long(3)
def test_a_sleep_of_a_minute_takes_a_minute_of_virtual_time():
    failure = run_source("x.py", "import os, time\ntime.sleep(60)\nos._exit(4)").failure
    assert "exited with code 4" in failure.text
    assert failure.at_ns == 60 * SECOND


@pytest.mark.long(3, core=["refused"])
@pytest.mark.parametrize(
    ("suffix", "source"),
    [
        (
            "py",
            "import time\nif 'now' in input(): print(FIRST); time.sleep(2.5); print(DONE)\ninput()",
        ),
        ("py", "import os\ninput(); print(FIRST); os.system('sleep 2.5'); print(DONE); input()"),
        (
            "js",
            (
                "process.stdin.on('data', (line) => { console.log(FIRST);"
                " if (line.includes('now')) setTimeout(console.log, 2500, DONE); });"
            ),
        ),
    ],
    ids=["sleep", "refused", "timer"],
)
def test_a_late_first_done_from_an_imported_module_still_opts_in(suffix, source, monkeypatch):
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    done = '{"src":"n1","dest":"raftdeck","body":{"type":"done"}}'
    first = '{"src":"n1","dest":"n0","body":{"type":"hello"}}'
    Path(f"y.{suffix}").write_text(source.replace("FIRST", repr(first)).replace("DONE", repr(done)))
    Path(name := f"x.{suffix}").write_text("import y" if suffix == "py" else "require('./y')")
    command = command_for([interpreter(name), name], 60)
    assert adapted(command, print) is command


@pytest.mark.long(3)
def test_asyncio_in_a_second_thread_is_refused():
    source = "import asyncio, threading\ndef run(): asyncio.run(asyncio.sleep(1))\n"
    with pytest.raises(RefusedError, match="two threads"):
        run_source("x.py", f"{source}threading.Thread(target=run).start()\nrun()")


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("name", "start"),
    [
        ("x.js", "if (require.main === module)"),
        (
            "x.mjs",
            "import { isMain, require } from './library.mjs';\nif (import.meta.main && !isMain)",
        ),
    ],
)
def test_a_script_is_the_main_module_in_each_life(name, start):
    Path("library.mjs").write_text(
        "import { createRequire } from 'node:module';\n"
        "export const isMain = import.meta.main, require = createRequire(import.meta.url);"
    )
    Path(name).write_text(f"#!/usr/bin/env node\n{start} {{{ECHO_JS}}}")
    assert assert_repeats(under_adapter(name), short("echo", 1)) == 1


@pytest.mark.long(3)
def test_a_reset_loads_each_kind_of_module_again_without_a_warning(monkeypatch):
    Path("once.cjs").write_text("let uses = 0; exports.use = () => { if (uses++) throw 'old'; };")
    Path("once.mjs").write_text("let uses = 0; export function use() { if (uses++) throw 'old'; }")
    Path("inner.cjs").write_text(Path("once.cjs").read_text())
    Path("once.json").write_text("[]")
    Path("echo.cjs").write_text(f"require('./inner.cjs').use();{ECHO_JS}")
    Path("x.mjs").write_text("""
        import common from './once.cjs';
        import { use } from './once.mjs';
        import data from './once.json' with { type: 'json' };
        import './echo.cjs';
        common.use();
        use();
        if (data.push(0) > 1) throw 'old';""")
    monkeypatch.setenv("NODE_OPTIONS", "--throw-deprecation")
    assert assert_repeats(under_adapter("x.mjs"), short("echo", 1)) == 1


@pytest.mark.long(1)
def test_an_older_nodejs_is_refused(monkeypatch):
    Path("old.cjs").write_text("Object.defineProperty(process.versions, 'node', {value: '24.1.0'})")
    monkeypatch.setenv("NODE_OPTIONS", f"--require={Path('old.cjs').absolute()}")
    with pytest.raises(RefusedError, match=r"Node\.js 24\.1\.0; install Node\.js 26"):
        run_source("x.js", ECHO_JS)


@pytest.mark.long(3)
def test_temporal_and_ordered_uuids_follow_the_virtual_clock():
    Path("x.js").write_text(f"""
        const assert = require("assert"), {{ Now }} = Temporal, zone = "Asia/Tokyo";
        const expected = new Date().toTemporalInstant().toZonedDateTimeISO(zone);
        const near = (found, wanted) => assert(found.since(wanted).abs().total("second") < 1);
        near(Now.instant(), expected.toInstant());
        near(Now.zonedDateTimeISO(zone), expected);
        near(Now.plainDateTimeISO(zone), expected.toPlainDateTime());
        near(Now.plainTimeISO(zone), expected.toPlainTime());
        assert(Now.plainDateISO(zone).equals(expected.toPlainDate()));
        assert.equal(Now.zonedDateTimeISO().timeZoneId, Now.timeZoneId());
        const crypto = require("crypto"), id = crypto.randomUUIDv7();
        assert.match(id, /^.{{8}}-.{{4}}-7...-[89ab]...-.{{12}}$/);
        assert(Math.abs(parseInt(id.replace("-", "").slice(0, 12), 16) - Date.now()) < 3);
        {ECHO_JS.replace("echo: body.echo", "id: crypto.randomUUIDv7()")}""")
    assert_repeats(under_adapter("x.js"), short("unique-ids", 1))


@pytest.mark.long(1)
def test_a_program_that_can_do_without_uvloop_runs():
    optional = "try: import uvloop\nexcept ImportError: raise SystemExit(4)"
    assert "exited with code 4" in run_source("x.py", optional).failure.text


@pytest.mark.long(3)
def test_a_set_of_futures_has_a_fixed_order():
    source = """
import asyncio
async def main():
    assert isinstance(asyncio.current_task(), asyncio.Future)
    futures = [asyncio.Future() for _ in range(20)]
    return list(set(futures)) == futures
raise SystemExit(4 if asyncio.run(main()) else 5)"""
    assert "exited with code 4" in run_source("x.py", source).failure.text


@pytest.mark.long(3)
@pytest.mark.parametrize("name", ["python3.9", "python3.14"])
def test_the_oldest_and_the_newest_python_run_under_the_adapter(name, monkeypatch):
    python = need(name)
    monkeypatch.setattr("tests.cluster.testing.sim.adapted.interpreter", lambda _: python)
    assert_repeats(under_adapter(NODES / "ordinary/threads.py"), short("g-set"))
    test_a_set_of_futures_has_a_fixed_order()
    chain = (
        "import os\nfrom threading import Timer\nTimer(1, Timer(1, os._exit, [4]).start).start()"
    )
    run = run_source("x.py", chain)
    assert "exited with code 4" in run.failure.text
    assert run.steps == 3


@pytest.mark.long(3)
def test_a_program_may_name_its_modules_like_those_of_the_adapter():
    for name in ("cluster", "scheduler"):
        Path(f"{name}.py").write_text("code = 2")
    source = "import cluster, scheduler\nraise SystemExit(cluster.code + scheduler.code)"
    assert "exited with code 4" in run_source("x.py", source).failure.text
