"""A sync is seen, or refused, or the cut is refused. So a correct program is never blamed."""

import ctypes
import os
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.external.tracer import calls, pending, support
from cluster.external.tracer.control_block import DoubtError
from cluster.external.tracer.outcomes import Lost
from cluster.operate.doctor import CHECKS
from tests.cluster.external.tracer.rig import contents, run, shell

pytestmark = pytest.mark.process

WRITE = "libc = ctypes.CDLL(None, use_errno=True)\nopen('f', 'w').write('new')\n"


def assert_refused(disk, reason):
    before = contents(disk.root)
    with pytest.raises(DoubtError, match=reason):
        disk.cut()
    with pytest.raises(DoubtError, match=reason):
        disk.pending()
    assert contents(disk.root) == before


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("call", ["os.sync()", "libc.syncfs(os.open('..', 0))"])
def test_a_sync_of_everything_stores_data_and_names(call, disk):
    run(disk, WRITE + call)
    assert disk.cut(model="strict") == Lost()


@pytest.mark.long(1, core=True)
def test_a_call_that_the_kernel_refuses_is_no_reason_for_doubt(disk):
    run(disk, WRITE + "libc.fsync(99); libc.write(-1, b'', 1); libc.unlink(None); libc.mkdir(b'f/a/b', 0)\n"
        "libc.writev(os.open('f', 1), 8, 2); libc.rename(b'', b'x' * 5000); libc.truncate(b'f', ctypes.c_long(-1))")  # fmt: skip
    assert disk.cut() == Lost(1, 3, 1)


@pytest.mark.long(1, core=True)
@pytest.mark.x86_64
def test_a_call_of_another_abi_refuses_the_cut(disk):
    run(disk, WRITE + "libc.syscall(0x4000_0000 + 39)")
    assert_refused(disk, "another architecture")


@pytest.mark.long(1)
def test_a_program_that_uses_ptrace_refuses_the_cut(disk):
    run(disk, WRITE + "libc.ptrace(0, 0, 0, 0)")
    assert_refused(disk, "uses ptrace")


@pytest.mark.long(1, core=True)
def test_a_process_that_cannot_be_inspected_refuses_the_cut(disk):
    def without_the_right_to_inspect():
        if (
            os.geteuid() == 0
        ):  # PR_CAPBSET_DROP of CAP_SYS_PTRACE, for the children of this thread alone
            assert not ctypes.CDLL(None).prctl(24, ctypes.c_ulong(19), 0, 0, 0)
        run(disk, WRITE + "libc.prctl(4, 0, 0, 0, 0); os.fsync(os.open('f', 0))")

    with ThreadPoolExecutor(1) as thread:
        thread.submit(without_the_right_to_inspect).result()
    assert_refused(disk, "PR_SET_DUMPABLE")


@pytest.mark.long(1, core=True)
def test_a_damaged_journal_refuses_the_cut_until_it_is_forgotten(disk):
    shell(disk, "echo a > f")
    disk.kill()
    content = bytearray((disk.side / "journal").read_bytes())
    content[content.index(b"write") + 1] ^= 1
    (disk.side / "journal").write_bytes(content)
    assert_refused(disk, "journal is damaged")
    shell(disk, "echo the program still runs > g")
    assert_refused(disk, "journal is damaged")
    pending.forget(disk.side)
    assert disk.cut() == Lost()


@pytest.mark.long(1, core=True)
def test_a_directory_that_became_a_symbolic_link_refuses_the_cut(disk, tmp_path):
    shell(disk, "echo a > f")
    disk.root.rename(tmp_path / "elsewhere")
    disk.root.symlink_to("elsewhere")
    assert_refused(disk, "no longer the directory")


def run_filter(code, audit, number, arguments):
    """Interpret the instructions of classic BPF that the filter uses."""
    call, lines = struct.pack("II8x6Q", number, audit, *arguments), struct.iter_unpack("HBBI", code)
    value = skip = 0
    for operation, yes, no, constant in lines:
        if skip:
            skip -= 1
        elif operation == 0x06:
            return constant
        elif operation == 0x20:
            (value,) = struct.unpack_from("I", call, constant)
        else:
            tests = {0x15: value == constant, 0x35: value >= constant, 0x45: value & constant}
            skip = yes if tests[operation] else no
    raise AssertionError("the filter does not return")


@pytest.mark.parametrize(
    ("machine", "fsync", "openat", "read"), [("x86_64", 74, 257, 0), ("aarch64", 82, 56, 63)]
)
def test_the_filter_of_each_machine_stops_only_changes_and_syncs(machine, fsync, openat, read):
    code, audit = calls.seccomp_filter(machine), calls.MACHINES[machine].audit
    allow, trace, zeros = 0x7FFF_0000, 0x7FF0_0000, [0] * 6
    assert run_filter(code, audit, fsync, zeros) == trace | fsync
    assert run_filter(code, audit, openat, [0, 0, 0o101, 0, 0, 0]) == trace | openat
    assert run_filter(code, audit, openat, zeros) == allow
    assert run_filter(code, audit, read, zeros) == allow
    assert run_filter(code, 0x4000_0003, read, zeros) == trace | calls.FOREIGN
    assert len(set(calls.numbers(machine).values())) == len(calls.numbers(machine))


def test_doctor_says_why_a_system_cannot_watch_a_disk(disk, tmp_path, monkeypatch):
    check = CHECKS["power cuts"]
    assert "can watch" in check("power cuts", tmp_path).found
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Darwin", "", "24.0", "", "arm64")))
    monkeypatch.setattr(support, "refusal", support.refusal.__wrapped__)
    found = check("power cuts", tmp_path)
    assert found.verdict == "unusual"
    assert "needs Linux's ptrace" in found.found
    with pytest.raises(OSError, match="needs Linux's ptrace"):
        disk.start(["true"])
