"""The faults of a `FaultBoard` reach a watched program."""

import errno
import subprocess

import pytest

from cluster.external.tracer.outcomes import Lost
from tests.cluster.external.tracer.rig import contents, run, running
from tests.support.waiting import until
from wal.common.devices import Disk
from wal.faults.faults import DiskFault

pytestmark = pytest.mark.process

LONG_MS = 600_000
EVERY_CALL = """
    file = os.open("f", os.O_WRONLY)
    for name, call in {
        "write": lambda: os.write(file, b"new"),
        "append": lambda: os.pwrite(file, b"more", 3),
        "sync": lambda: os.fsync(file),
        "create": lambda: os.mkdir("d"),
        "truncate": lambda: os.ftruncate(file, 2),
        "rename": lambda: os.rename("g", "h"),
        "unlink": lambda: os.unlink("f"),
        "dir-sync": lambda: os.fsync(os.open(".", 0)),
    }.items():
        try:
            call()
        except OSError as error:
            print(name, errno.errorcode[error.errno])
"""


@pytest.fixture(autouse=True)
def _files(disk):
    for name in "fg":
        (disk.root / name).write_text("old")


@pytest.mark.long(1)
@pytest.mark.parametrize("on", ["sync", "create", "truncate", "rename", "unlink", "dir-sync"])
def test_an_error_strikes_only_its_kind_of_operation(on, disk):
    disk.board.set(DiskFault("fail", LONG_MS, on=on))
    assert run(disk, EVERY_CALL) == f"{on} EIO\n"
    assert disk.board.hits == 1


@pytest.mark.long(1)
def test_a_full_disk_refuses_what_grows_and_the_refused_call_changes_nothing(disk):
    disk.board.set(DiskFault("full", LONG_MS))
    assert run(disk, EVERY_CALL) == "append ENOSPC\ncreate ENOSPC\n"
    assert contents(disk.root) == {"h": b"old"}


@pytest.mark.long(1, core=True)
def test_a_vectored_write_that_fits_in_part_returns_its_count(disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=5000))
    assert run(disk, "print(os.writev(os.open('f', 1), [b'a' * 3000, b'b' * 6000]))") == "4096\n"
    assert (disk.root / "f").read_bytes() == b"a" * 3000 + b"b" * 1096


@pytest.mark.long(1, core=True)
def test_a_write_that_fits_in_part_returns_its_count_and_the_rest_fails(disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=5000))
    output = run(disk, """
        libc, file = ctypes.CDLL(None, use_errno=True), os.open("f", os.O_WRONLY | os.O_APPEND)
        print(libc.write(file, bytes(9000), 9000), libc.write(file, bytes(4907), 4907), ctypes.get_errno())
    """)  # fmt: skip
    assert output == f"4093 -1 {errno.ENOSPC}\n"
    assert (disk.root / "f").stat().st_size == 4096
    assert disk.cut() == Lost(1, 4093)


@pytest.mark.long(1, core=True)
def test_statvfs_shows_the_space_of_a_full_disk_only_in_its_directory(disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=8192))
    source = """
        free = lambda place: os.statvfs(place).f_bavail * os.statvfs(place).f_bsize
        print(free("."), free("..") > 1 << 20)
        os.pwrite(file := os.open("f", os.O_WRONLY), b"x", 1 << 30)
        print(free(file))
        os.rename("g", "f")
        print(free("f"))
    """
    assert run(disk, source).split() == ["8192", "True", "4096", "12288"]
    disk.board.heal()
    assert int(run(disk, "print(os.statvfs('.').f_bavail)")) > 3


@pytest.mark.long(1, core=True)
def test_a_copy_of_an_empty_file_needs_no_space(disk):
    (disk.root / "empty").touch()
    disk.board.set(DiskFault("full", LONG_MS))
    source = "print(os.sendfile(os.open('f', 1), os.open('empty', 0), None, 1 << 30))"
    assert (run(disk, source), disk.board.hits) == ("0\n", 0)


@pytest.mark.long(1, core=True)
def test_an_error_at_the_point_after_a_call_comes_although_the_call_took_effect(disk):
    disk.board.set(DiskFault("at", LONG_MS, point="root.rename.after"))
    assert run(disk, EVERY_CALL) == "rename EIO\n"
    assert contents(disk.root) == {"d": None, "h": b"old"}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("kind", ["lie", "fail"])
def test_a_sync_that_lies_or_fails_stores_nothing(kind, disk):
    disk.board.set(DiskFault(kind, LONG_MS))
    source = "file = os.open('f', 1); os.write(file, b'new'); print(ctypes.CDLL(None).fsync(file))"
    assert run(disk, source) == ("0\n" if kind == "lie" else "-1\n")
    assert disk.cut() == Lost(1, 3)


@pytest.mark.long(1, core=True)
def test_the_delay_of_a_slow_disk_counts_in_the_time_of_a_synchronous_write(disk):
    disk.board.set(DiskFault("slow", LONG_MS, delay_ms=50))
    run(disk, "os.write(os.open('f', os.O_WRONLY | os.O_DSYNC), b'new')")
    assert disk.figures().sync_ns >= 50e6
    assert disk.cut() == Lost()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("end", ["cut", "heal"])
def test_a_stalled_sync_holds_only_its_own_thread(end, disk):
    disk.board.set(DiskFault("stall", LONG_MS))
    source = """
        file = os.open("f", os.O_WRONLY)
        os.write(file, b"new")
        threading.Thread(target=os.fsync, args=(file,)).start()
        sys.stdin.readline()
        os.mkdir("d")
        print("made")
    """
    with running(disk, source, stdin=subprocess.PIPE) as child:
        until(lambda: disk.board.hits)
        print(file=child.stdin, flush=True)
        assert child.stdout.readline() == "made\n"
        assert (disk.figures().syncs, disk.figures().oldest_ns > 0) == (0, True)
        if end == "heal":
            disk.board.heal()
            assert child.wait() == 0
        assert disk.cut().size == (3 if end == "cut" else 0)


@pytest.mark.long(1, core=True)
def test_an_emulated_disk_charges_each_kind_of_sync_and_a_fault_adds_to_that(disk):
    disk.board.emulate(Disk(409_600, sync_ns=20_000_000))
    disk.board.set(DiskFault("slow", LONG_MS, delay_ms=50))
    program = """
        os.write(file := os.open("f", os.O_WRONLY), bytes(5 * 4096))
        os.fsync(file)
        os.write(os.open("g", os.O_WRONLY | os.O_DSYNC), bytes(5 * 4096))
    """
    run(disk, program)
    assert disk.board.emulated.use().bytes == 10 * 4096
    assert [ns >= 120_000_000 for ns in disk.figures().recent_sync_ns] == [True, True]


@pytest.mark.long(1)
def test_small_writes_can_fill_the_last_free_block(disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=4096))
    output = run(disk, """
        file = os.open("new", os.O_WRONLY | os.O_CREAT)
        print(*(ctypes.CDLL(None).write(file, bytes(2000), 2000) for _ in range(4)))
    """)  # fmt: skip
    assert output == "2000 2000 96 -1\n"


@pytest.mark.long(1)
@pytest.mark.parametrize("name", ["f", "new"])
def test_a_file_can_grow_by_a_quota_of_less_than_a_block(name, disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=1000))
    output = run(disk, f"""
        file = os.open("{name}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        print(*(ctypes.CDLL(None).write(file, bytes(n), n) for n in (600, 600, 400, 1)))
    """)  # fmt: skip
    assert output == "600 -1 400 -1\n"


@pytest.mark.long(1, core=True)
def test_small_files_take_and_free_only_their_bytes_of_a_quota(disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=5000))
    output = run(disk, """
        for number in range(50):
            os.write(file := os.open(str(number), os.O_WRONLY | os.O_CREAT | os.O_APPEND), bytes(100))
        os.ftruncate(file, 70)
        os.unlink("0")
        os.rename("1", "2")
        print(*(ctypes.CDLL(None).write(file, bytes(n), n) for n in (230, 1)))
    """)  # fmt: skip
    assert output == "230 -1\n"


@pytest.mark.long(1)
@pytest.mark.parametrize("mode", [0, 1], ids=["grows", "keeps its size"])
def test_reserved_bytes_count_once(mode, disk):
    disk.board.set(DiskFault("full", LONG_MS, quota=6000))
    output = run(disk, f"""
        libc, file = ctypes.CDLL(None), os.open("new", os.O_WRONLY | os.O_CREAT)
        libc.fallocate(file, {mode}, ctypes.c_long(0), ctypes.c_long(5000))
        print(*(libc.write(file, bytes(n), n) for n in (100, 5900, 1)))
    """)  # fmt: skip
    assert output == "100 5900 -1\n"
