"""A queue on `open_wal` drains on a full disk, one trim at a time."""

import subprocess
import sys
from contextlib import suppress
from random import Random

import pytest

from tests.support.refusals import need_namespaces
from tests.wal.support import SMALL, cut_power
from wal import DiskFullError, PoisonedLogError, open_wal, recover
from wal.cwal.convert import to_cwal
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.memory_disk import MemoryDisk
from wal.policy import policy_of_text
from wal.tools.plain import bounds_of


def opened(fs, policy="driver=inline"):
    return open_wal("/log", policy_of_text(policy, SMALL), fs=fs)


def fill(log):
    with suppress(DiskFullError):
        while True:
            log.append_many([bytes(100)] * 50)


def full_queue():
    """Return a full disk with about 400 records in each segment. The reserve holds 140 trims."""
    fs = MemoryDisk()
    fs.capacity = 200_000
    with opened(fs) as log:
        fill(log)
    return fs


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("policy", "trims_per_life"),
    [
        ("driver=inline", 1000),
        *[("driver=thread", 1), ("driver=pipeline", 1000), ("buffered", 1000)],
    ],
)
def test_single_trims_drain_a_full_disk_until_a_segment_is_free(policy, trims_per_life):
    fs, trimmed = full_queue(), 0
    while fs.exists("/log/00000001.wal"):
        with opened(fs, policy) as log:
            for _ in range(trims_per_life):
                trimmed += 1
                assert log.read_next(timeout_s=0)[0] == trimmed
                log.trim(trimmed)
    assert trimmed > 300
    with opened(fs, policy) as log:
        log.append(b"there is space again")


def test_a_trim_in_the_bookmark_survives_a_power_cut_and_the_tools_see_it():
    fs = full_queue()
    for step in range(1, 11):
        log = opened(fs)
        for _ in range(25):
            log.trim(log.first_index)
        cut_power(fs, Random(step))
        assert bounds_of(recover(fs, "/log"))[0] == 25 * step
    assert int.from_bytes(recover(fs, "/log").groups[0].config, "little") < 250
    fs.capacity = None
    assert to_cwal(fs, "/log", "/file", 0).entries == log.last_index - 250


def test_a_failed_sync_of_the_bookmark_poisons_the_log():
    disk, board = full_queue(), FaultBoard()
    with opened(FaultFilesystem(disk, board)) as log:
        for index in range(1, 250):
            log.trim(index)

        def fail_sync(operation, path):
            if path.endswith("BOOKMARK"):
                board.set(DiskFault("fail", 600_000, times=1))

        disk.before = fail_sync
        with pytest.raises(PoisonedLogError):
            log.trim(250)
        board.heal()
        disk.before, disk.capacity = lambda *_: None, None
        with pytest.raises(PoisonedLogError):
            log.append(b"refused")


ON_TMPFS = """
import contextlib, sys, wal
place, policy = sys.argv[1], "segment_bytes=512KiB"
def fill(log):
    with contextlib.suppress(wal.DiskFullError):
        while True:
            log.append_many([bytes(50)] * 500)
for _ in range(2):
    with wal.open_wal(f"{place}/queue", policy) as log:
        fill(log)
        first, last = log.first_index, log.last_index
    with contextlib.suppress(OSError), open(f"{place}/other", "ab", buffering=0) as other:
        while True:
            other.write(bytes(4096))
    while first <= last:
        with wal.open_wal(f"{place}/queue", policy) as log:
            assert log.first_index == first
            for first in range(first + 1, min(first + 1500, last + 1) + 1):
                log.trim(first - 1)
    with wal.open_wal(f"{place}/queue", policy) as log:
        print(last > 10_000, len(log), log.append(b"again") - last)
"""


@pytest.mark.linux
@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_a_queue_drains_and_grows_again_on_a_full_tmpfs(tmp_path):
    mount = 'mount -t tmpfs -o size=1500k tmpfs "$0" && exec "$@"'
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", mount, tmp_path]
    need_namespaces(*command, "true")
    command += [sys.executable, "-c", ON_TMPFS, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.stdout.splitlines() == ["True 0 1"] * 2, done.stderr
