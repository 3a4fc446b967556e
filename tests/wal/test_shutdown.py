"""A program exits although it uses a writer of `wal` while Python shuts down."""

import os
import subprocess
import sys

import pytest

from wal import OsFilesystem, open_wal, recover, shutdown
from wal.cwal.format import CwalStop
from wal.cwal.reader import read_file
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem

pytestmark = pytest.mark.process

PROGRAM = """
import sys, threading, wal
from wal.cwal.writer import AsyncCwalWriter
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
place, board = sys.argv[1], FaultBoard()
fs = FaultFilesystem(wal.OsFilesystem(), board)
def unfinished():
    {before}
    try:
        yield
    finally:
        assert sys.is_finalizing()
        {after}
        print("done")
generator = unfinished()
next(generator)
"""


def run(place, before, after):
    command = [sys.executable, "-c", PROGRAM.format(before=before, after=after), place]
    # Under coverage's tracer, a program with threads does not finalize the generator.
    untraced = {x: y for x, y in os.environ.items() if not x.startswith("COVERAGE_")}
    done = subprocess.run(
        command, env=untraced, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def records(place):
    with open_wal(place) as log:
        return [record for _, record in log.replay()]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("policy", ["natural", "driver=pipeline", "buffered", "gather_us=900000"])
def test_a_finalizer_can_append_trim_and_close(tmp_path, policy):
    before = f"log = wal.open_wal(place, {policy!r}); pending = log.submit([b'a', b'b'])"
    after = "pending.wait(); log.append(b'c'); log.trim(1); log.close()"
    assert run(tmp_path, before, after) == "done\n"
    assert recover(OsFilesystem(), str(tmp_path)).sealed
    assert records(tmp_path) == [b"b", b"c"]


@pytest.mark.long(1)
def test_a_finalizer_can_open_a_log(tmp_path):
    before = "wal.open_wal(place).close()"
    after = "log = wal.open_wal(place); log.append(b'a'); log.close()"
    assert run(tmp_path, before, after) == "done\n"
    assert records(tmp_path) == [b"a"]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("driver", ["thread", "pipeline", "inline"])
def test_closing_does_not_wait_for_a_thread_that_was_stopped_in_a_sync(tmp_path, driver):
    before = (
        f"log = wal.open_wal(place, 'driver={driver}', fs=fs); log.append(b'kept');"
        " board.set(DiskFault('stall', 600_000));"
        " threading.Thread(target=log.append, args=[b'stalled'], daemon=True).start();"
        " any(iter(lambda: board.hits, None))"
    )
    assert run(tmp_path, before, "log.close()") == "done\n"
    assert records(tmp_path)[0] == b"kept"


@pytest.mark.long(1, core=True)
def test_a_finalizer_can_close_the_lower_level_writers(tmp_path):
    before = (
        "log, _ = wal.Log.open(fs, place, wal.LogIdentity(bytes(16), 1));"
        " batch = wal.batch_record(0, 1, 1, [b'a']);"
        " writer = AsyncCwalWriter(fs, [place + '/cwal']); handle = writer.append(b'a')"
    )
    after = "log.append([batch]).wait(); assert log.seal_and_close(); handle.wait(); writer.close()"
    assert run(tmp_path, before, after) == "done\n"
    fs = OsFilesystem()
    assert recover(fs, str(tmp_path)).groups[0].last_index == 1
    assert [each.data for each in read_file(fs, f"{tmp_path}/cwal", CwalStop())] == [b"a"]


@pytest.mark.long(1, core=True)
def test_a_read_does_not_wait_for_a_record_while_python_exits(tmp_path):
    assert "no record can arrive" in run(tmp_path, "log = wal.open_wal(place)", "log.read_next()")


@pytest.mark.parametrize("driver", ["thread", "pipeline"])
def test_an_exit_waits_for_a_write_that_is_under_way(tmp_path, monkeypatch, driver):
    monkeypatch.setattr(shutdown, "_writers", set())
    monkeypatch.setattr(shutdown, "SETTLE_S", 60)
    board = FaultBoard()
    with open_wal(tmp_path, f"driver={driver}", fs=FaultFilesystem(OsFilesystem(), board)) as log:
        board.set(DiskFault("stall", 100))
        pending = log.submit([b"a"])
        shutdown._settle()
        pending.wait(0)
        assert list(log.replay()) == [(1, b"a")]
