"""Stores into a shared mapping are unsynced writes, and what a sync has covered is never lost."""

import mmap
import random

import pytest

from cluster.external.tracer import mappings
from cluster.external.tracer.outcomes import Lost
from tests.cluster.external.tracer.rig import contents, run, running, watched

pytestmark = pytest.mark.process

PAGE = mmap.PAGESIZE
OPENED = f"""
PAGE, libc = {PAGE}, ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
file = os.open('f', os.O_RDWR)
def raw(protection):
    return libc.mmap(None, PAGE, protection, mmap.MAP_SHARED, file, ctypes.c_long(0))
"""
MAPPED = OPENED + "memory = mmap.mmap(file, 0)\n"


@pytest.fixture
def disk(tmp_path):
    with watched(tmp_path, mode="mapped") as made:
        (made.root / "f").write_bytes(b"old".ljust(PAGE, b".") * 3)
        yield made


def pages(disk, name="f"):
    """Return the first three bytes of each page."""
    content = (disk.root / name).read_bytes()
    return " ".join(content[at : at + 3].decode() for at in range(0, len(content), PAGE))


@pytest.mark.long(1)
def test_a_store_without_a_sync_is_lost(disk):
    run(disk, MAPPED + "memory[600:603] = b'new'")
    disk.kill()
    assert list(map(str, disk.pending().changes)) == ["store 3 bytes into the mapped f at 600"]
    assert disk.cut() == Lost(writes=1, size=3)
    assert contents(disk.root) == {"f": b"old".ljust(PAGE, b".") * 3}
    assert not disk.figures().untested


ALL = MAPPED + "for n in range(3): memory[n * PAGE : n * PAGE + 3] = b'new'\n"
PROGRAMS = {
    "msync": (ALL + "memory.flush()", "new new new"),
    "fsync": (ALL + "os.fsync(file)", "new new new"),
    "munmap": (ALL + "memory.close()", "old old old"),
    "munmap and fsync": (ALL + "memory.close(); os.fdatasync(file)", "new new new"),
    "fsync by an outside name": (
        MAPPED + "os.link('f', '../g'); memory[:3] = b'new'; os.fsync(os.open('../g', 0)); os.unlink('../g')",
        "new old old",
    ),
    "a range": (ALL + "memory.flush(PAGE, 1)", "old new old"),
    "two ranges": (ALL + "memory.flush(0, PAGE); memory.flush(2 * PAGE, PAGE)", "new old new"),
    "a range of a mapping with an offset": (
        ALL + "mmap.mmap(file, PAGE, offset=2 * PAGE).flush()", "old old new",
    ),
    "MS_ASYNC": (ALL + "assert not libc.msync(ctypes.c_void_p(raw(3)), PAGE, 1)", "old old old"),
    "an address that msync refuses": (ALL + "assert libc.msync(ctypes.c_void_p(raw(3) + 1), 9, 4)", "old old old"),
    "a store after the sync": (ALL + "memory.flush(); memory[:3] = b'bad'", "new new new"),
    "a synchronous write": (
        MAPPED + "os.write(os.open('f', os.O_WRONLY | os.O_DSYNC), b'new'); memory[PAGE] = 0", "new old old",
    ),
    "a write over a synced store": (ALL + "memory.flush(); os.write(file, b'bad'); memory[1] = 0", "new new new"),
    "a child that stores": (
        MAPPED + "if not os.fork(): memory[:3] = b'new'; os._exit(0)\nos.wait(); memory.flush(); memory[PAGE] = 0",
        "new old old",
    ),
    "mprotect": (
        OPENED + "at = raw(1); assert not libc.mprotect(ctypes.c_void_p(at), PAGE, 3); ctypes.memmove(at, b'new', 3)",
        "old old old",
    ),
    "mremap": (
        MAPPED + "memory.resize(4 * PAGE); memory[3 * PAGE : 3 * PAGE + 3] = b'new'; memory.flush(); memory[3 * PAGE] = 0",
        "old old old new",
    ),
    "a synced truncation": (
        ALL + "os.ftruncate(file, 2); os.ftruncate(file, PAGE + 3); os.fsync(file); memory[2] = memory[PAGE] = 1",
        "ne\0 \0\0\0",
    ),
    "a lost truncation": (ALL + "memory.flush(); os.ftruncate(file, 2); memory[0] = 0", "new new new"),
    "a rename": (
        MAPPED + "os.rename('f', 'g'); memory[:3] = b'new'; memory.flush(); memory[0] = 0; os.rename('g', 'f')",
        "new old old",
    ),
    "a lost removal": (MAPPED + "os.unlink('f'); memory[:3] = b'new'; memory.flush(); memory[0] = 0", "new old old"),
    "a store before many operations": (
        ALL + "memory.flush(); memory[0] = 0; memory.close()\nfor n in range(99): os.mkdir(str(n))", "new new new",
    ),
    "a store after many operations": (
        MAPPED + "for n in range(99): os.mkdir(str(n))\nmemory[0] = 0", "old old old",
    ),
}  # fmt: skip


@pytest.mark.long(
    1, core=["munmap and fsync", "a range", "MS_ASYNC", "a write over a synced store", "mremap"]
)
@pytest.mark.parametrize("case", PROGRAMS)
def test_a_cut_leaves_exactly_what_was_synced(disk, case):
    source, left = PROGRAMS[case]
    run(disk, source)
    disk.cut(None, "strict")
    assert pages(disk) == left
    assert not disk.figures().untested


@pytest.mark.long(3, core=True)
def test_many_pages_become_few_notes_that_end_at_the_range_of_an_msync(disk):
    (disk.root / "f").write_bytes(bytes(200 * PAGE))
    run(disk, MAPPED + "memory[:] = b'x' * len(memory); memory.flush(PAGE, PAGE)")
    disk.kill()
    assert [(x.offset, x.size) for x in disk.pending().changes][:1] == [(0, PAGE)]
    assert len(disk.pending().changes) < 20
    disk.cut()
    assert contents(disk.root) == {"f": bytes(PAGE) + b"x" * PAGE + bytes(198 * PAGE)}


@pytest.mark.long(1)
def test_a_sparse_mapping_of_a_terabyte_is_compared(disk):
    grown = "os.ftruncate(file, 1 << 40); os.fsync(file); memory = mmap.mmap(file, 0)\n"
    run(disk, OPENED + grown + "memory[1 << 39] = 1; memory.flush(); memory[1 << 38] = 1")
    assert disk.cut() == Lost(writes=1, size=1)
    assert not disk.figures().untested


RACERS = """
def count(page):
    for value in range(1, 1 << 60):
        memory[page * PAGE + 8 : page * PAGE + 16] = value.to_bytes(8)
        if not value % 5000:
            memory.flush(page * PAGE, PAGE)
            os.write(1, b'%d %d\\n' % (page, value))
for page in range(3):
    memory[page * PAGE + 8 : page * PAGE + 16] = bytes(8)
memory.flush()
count(os.fork() and 1 + bool(os.fork()))
"""


@pytest.mark.long(1, core=["None"])
@pytest.mark.parametrize("seed", [None, 1])
def test_processes_that_store_during_the_comparison_keep_what_each_has_synced(disk, seed):
    with running(disk, MAPPED + RACERS) as child:
        lines = [child.stdout.readline() for _ in range(30)]
        disk.cut(seed, "strict")
        lines += child.stdout.readlines()
    content = (disk.root / "f").read_bytes()
    for page, value in (map(int, line.split()) for line in lines):
        assert int.from_bytes(content[page * PAGE + 8 : page * PAGE + 16]) >= value


def random_program(draws):
    """Return a program, and for each page the marks that it may hold after a cut."""
    source, allowed = MAPPED, [["old"] for _ in range(3)]
    for step in range(14):
        page, mark = draws.randrange(3), f"{step:03}"
        match draws.choice(["store", "store", "write", "msync", "other"]):
            case "store":
                source += f"memory[{page * PAGE} : {page * PAGE + 3}] = b'{mark}'\n"
                allowed[page].append(mark)
            case "write":
                source += f"os.pwrite(file, b'{mark}', {page * PAGE})\n"
                allowed[page].append(mark)
            case "msync":
                source += f"memory.flush({page * PAGE}, PAGE)\n"
                del allowed[page][:-1]
            case _:
                source += f"os.mkdir('{mark}')\n"
    return source, allowed


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", range(40))
def test_each_page_of_a_random_program_has_a_version_since_its_last_msync(disk, tmp_path, seed):
    source, allowed = random_program(random.Random(seed))
    run(disk, source)
    disk.kill()
    pending = disk.pending()
    for draw in range(20):
        pending.copy(pending.draw(draw, ("strict", "ext4")[draw % 2]), tmp_path / str(draw))
        left = pages(disk, f"../{draw}/f").split()
        assert all(mark in marks for mark, marks in zip(left, allowed, strict=True)), source
    disk.cut(None, "strict")
    assert pages(disk).split() == [marks[0] for marks in allowed], source


@pytest.mark.linux
@pytest.mark.parametrize("obstacle", ["size", "count", "access"])
@pytest.mark.parametrize(("name", "reported"), [("f", ["f"]), ("db-shm", [])])
def test_a_file_that_is_not_compared_is_reported_unless_it_is_rebuilt(
    obstacle, name, reported, tmp_path, monkeypatch
):
    monkeypatch.setattr(mappings, "IMAGES_BYTES_MAX", 1 << 16)
    if obstacle != "access":
        (tmp_path / name).write_bytes(b"x" * (1 << 17))
    untested = []
    compared = mappings.Mappings(str(tmp_path), int(obstacle != "count"), untested.append)
    compared.follow(str(tmp_path / name), name)
    assert (untested, compared.files) == (reported, {})


@pytest.mark.long(1)
def test_a_mapping_that_needs_persistent_memory_counts_only_if_the_kernel_makes_it(tmp_path):
    """MariaDB asks for MAP_SHARED_VALIDATE and MAP_SYNC, and uses `write` when that fails."""
    with watched(tmp_path) as disk:
        (disk.root / "f").write_bytes(bytes(PAGE))
        ask = "at = libc.mmap(None, PAGE, 3, 0x80003, file, ctypes.c_long(0))\n"
        run(disk, OPENED + ask + "if at != ctypes.c_void_p(-1).value: os.mkdir('made')")
        assert bool(disk.figures().untested) == (disk.root / "made").exists()
