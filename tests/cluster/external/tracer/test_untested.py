"""The watcher says what it has refused, and why a change counts as stored without a sync."""

import errno
import os

import pytest

from cluster.external.tracer.calls import numbers
from cluster.external.tracer.outcomes import Lost
from tests.cluster.external.tracer.rig import contents, run

pytestmark = pytest.mark.process

OPENED = "libc, file = ctypes.CDLL(None, use_errno=True), os.open('f', os.O_RDWR)\n"


@pytest.fixture(autouse=True)
def _old_file(disk):
    (disk.root / "f").write_text("old")


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("call", ["io_setup", "io_uring_setup"])
def test_a_refused_call_is_in_the_figures(disk, call):
    output = run(disk, f"{OPENED}print(libc.syscall({numbers()[call]}, 8, 0), ctypes.get_errno())")
    assert output == f"-1 {errno.ENOSYS}\n"
    assert disk.figures().refused_call == call


REASONS = {
    "f came from outside": "open('../t', 'w').write('new'); os.rename('../t', 'f')",
    "f was moved out": "os.rename('f', '../t')",
    "f has a hard link outside": "os.link('f', '../t'); os.write(file, b'new')",
    "f was changed by splice": "source, sink = os.pipe(); os.write(sink, b'new'); "
                               "libc.splice(source, None, file, None, ctypes.c_long(3), 0)",
    "f is mapped": "libc.mmap.restype = ctypes.c_void_p; at = libc.mmap(None, 3, 1, 1, file, ctypes.c_long(0)); "
                   "assert not libc.mprotect(ctypes.c_void_p(at), 3, 3)",
    "one change of f was too large": "os.truncate('f', 1 << 30); os.truncate('f', 0)",
}  # fmt: skip


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("reason", REASONS)
def test_a_change_without_an_undo_gets_its_own_reason(disk, reason):
    run(disk, OPENED + REASONS[reason])
    disk.cut()
    (gap,) = disk.figures().untested
    assert str(gap).startswith(reason)
    assert gap.path in reason.split()


@pytest.mark.long(1)
def test_a_rename_to_the_outside_that_fails_stores_nothing(disk, tmp_path):
    (tmp_path / "taken").mkdir()
    run(disk, f"{OPENED}os.rename('f', 'g'); assert libc.rename(b'g', b'../taken')")
    assert disk.cut() == Lost(names=1)
    assert contents(disk.root) == {"f": b"old"}
    assert not disk.figures().untested


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(("place", "left"), [("/proc", b"old"), ("..", b"new")])
def test_syncfs_covers_only_its_own_file_system(disk, place, left):
    run(
        disk,
        f"{OPENED}os.write(file, b'new'); assert not libc.syncfs(os.open({place!r}, {os.O_RDONLY}))",
    )
    disk.cut()
    assert contents(disk.root) == {"f": left}


@pytest.mark.parametrize(
    ("lost", "text"),
    [
        (Lost(12, 78, 1), "lost 78 bytes in 12 writes, and 1 change of a name"),
        (Lost(1, 0, 0), "lost 1 change of a length"),
        (Lost(0, 0, 2), "lost 2 changes of names"),
        (Lost(), "lost nothing"),
    ],
)
def test_the_summary_of_a_cut_names_only_what_was_lost(lost, text):
    assert str(lost) == text
