"""The emulated disk agrees with ext4 on a drive that QEMU throttles. With `-s`, each setting prints a row.

The rates are so low that the processor hardly matters. QEMU's throttle cannot delay a flush, so no row has a sync time.

These are kB/s and the median time of a round, on two cores at a load average of 9:

| a round | disk | QEMU | a node | a watched program |
|---|---|---|---|---|
| 64 KiB | `500kB/s` | 500, 131 ms | 499, 131 ms | 492, 133 ms |
| 4 KiB | `10MB/s,10iops` | 41.0, 100 ms | 40.8, 100 ms | 40.3, 102 ms |
| 100 bytes | `40kB/s` | 0.95, 103 ms | 0.97, 103 ms | 0.96, 104 ms |
| 5 scattered pages | `10MB/s,20iops` | 80.6, 250 ms | 81.7, 251 ms | 80.6, 254 ms |
| 64 KiB by each of two writers | `500kB/s` | 499, 262 ms | 500, 262 ms | 497, 264 ms |
| 24 buffered writes of 16 KiB | `1MB/s,50iops` | 999, 393 ms | 999, 394 ms | 977, 402 ms |
| a read of 64 KiB | `500kB/s` | 499, 131 ms | 500, 131 ms | not emulated |
"""

import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from statistics import median
from typing import NamedTuple

import pytest

from cluster.external.tracer.disk import Disk
from node.hardware.notation import read_disk
from tests.cluster.external.tracer.real_ext4 import machine
from wal import OsFilesystem
from wal.faults.faults import FaultBoard
from wal.faults.filesystem import FaultFilesystem

pytestmark = [
    pytest.mark.process,
    pytest.mark.long(30),
    pytest.mark.needs("kernel"),
    pytest.mark.tracing,
    pytest.mark.x86_64,  # this machine's compiler builds the guest's program
    pytest.mark.timeout(600),
]

KIB = 1024
WARM_UP = 3
"""Rounds that do not count, because QEMU allows a burst after a pause."""


class Load(NamedTuple):
    """The arguments of real_ext4/timed.c."""

    rounds: int
    threads: int
    pieces: int
    size: int
    stride: int
    reads: int = 0


SETTINGS = {
    "rate": ("500kB/s", Load(27, 1, 1, 64 * KIB, 64 * KIB)),
    "operations": ("10MB/s,10iops", Load(33, 1, 1, 4 * KIB, 4 * KIB)),
    "small writes": ("40kB/s", Load(33, 1, 1, 100, 100)),
    "scattered pages": ("10MB/s,20iops", Load(15, 1, 5, 4 * KIB, 64 * KIB)),
    "two writers": ("500kB/s", Load(17, 2, 1, 64 * KIB, 64 * KIB)),
    "buffered, then a sync": ("1MB/s,50iops", Load(11, 1, 24, 16 * KIB, 16 * KIB)),
    "reading": ("500kB/s", Load(27, 1, 1, 64 * KIB, 64 * KIB, reads=1)),
}


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    machine.need_tools()
    return machine.build(tmp_path_factory.mktemp("program"), "timed")


def times_in(output):
    times = [(int(began), int(ended)) for began, ended in re.findall(r"round (\d+) (\d+)", output)]
    assert times, output
    return times


def in_a_node(files, board, load):
    fs = FaultFilesystem(OsFilesystem(), board)

    def work(number):
        with closing((fs.open_read if load.reads else fs.open)(f"{files}/{number}")) as file:
            for first in range(0, load.rounds * load.pieces, load.pieces):
                began = time.monotonic_ns()
                for piece in range(first, first + load.pieces):
                    if load.reads:
                        file.pread(load.size, piece * load.stride)
                    else:
                        file.pwritev([b"x" * load.size], piece * load.stride)
                if not load.reads:
                    file.datasync()
                yield began, time.monotonic_ns()

    with ThreadPoolExecutor(load.threads) as pool:
        by_thread = pool.map(list, map(work, range(load.threads)))
        return [span for spans in by_thread for span in spans]


def watched(files, board, load, program):
    with closing(Disk(files, files.with_name("side"), board)) as disk:
        child = disk.start([program, *map(str, load)], cwd=files, stdout=subprocess.PIPE, text=True)
        return times_in(child.communicate(timeout=120)[0])


def figures(times, load):
    """Return kB/s, and the median of a round in ms."""
    (_, warm), *spans = sorted(times, key=max)[WARM_UP * load.threads - 1 :]
    rate = len(spans) * load.pieces * load.size / (spans[-1][1] - warm)
    return rate * 1e6, median(ended - began for began, ended in spans) / 1e6


@pytest.mark.parametrize("name", SETTINGS)
def test_throughput_and_latency_are_those_of_a_throttled_drive(name, program, tmp_path):
    (text, load), board = SETTINGS[name], FaultBoard()
    board.emulate(disk := read_disk(text))
    (files := tmp_path / "files").mkdir()
    for number in range(load.threads):
        with (files / str(number)).open("wb", buffering=0) as file:
            file.write(b"o" * (load.rounds * load.pieces * load.stride))
            os.fsync(file)
    times = {"QEMU": times_in(machine.run_throttled(files, program, disk, load))}
    times["node"] = in_a_node(files, board, load)
    if not load.reads:  # the watcher does not see reads
        times["watched"] = watched(files, board, load, program)
    found = {side: figures(each, load) for side, each in times.items()}
    cells = (f"{side} {rate:7.2f} kB/s {ms:5.1f} ms" for side, (rate, ms) in found.items())
    print(f"\n{name:21} | {text:13} | {' | '.join(cells)}", end=" ")
    expected = dict.fromkeys(found, pytest.approx(found["QEMU"], rel=0.1))
    if found != expected and (use := board.emulated.use()).late_ns > use.waited_ns / 50:
        pytest.skip(f"the host is too busy: it was late by {use.late_ns / use.waited_ns:.0%}")
    assert found == expected
