"""An unchanged file is not copied again, and no change of a file escapes."""

import mmap
import os
import tempfile
from pathlib import Path

import pytest

from cluster.external.tracer import reuse, tree
from cluster.external.tracer.reuse import Sharing, Shelf

pytestmark = pytest.mark.linux


@pytest.fixture(params=["as here", "as on tmpfs"])
def top(request, monkeypatch):
    monkeypatch.setattr(reuse, "LARGE_BYTES", 3)
    if request.param == "as on tmpfs":
        monkeypatch.setattr(Shelf, "_stamps_stores", False)
    with tempfile.TemporaryDirectory() as top:
        Path(top, "source").mkdir()
        Path(top, "source/f").write_text("old")
        yield Path(top)


@pytest.fixture
def copies(monkeypatch):
    made, real = [], tree.copy_file
    monkeypatch.setattr(tree, "copy_file", lambda *given: made.append(real(*given)))
    return made


def overwrite_and_restore_times(path):
    status = path.stat()
    path.write_text("new")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def mapped(path):
    with path.open("r+b") as file:
        return mmap.mmap(file.fileno(), 0)


def read_and_store(path):
    with mapped(path) as memory:
        memory[0] += 1


def test_frozen_copies_share_a_file_until_it_changes(top, copies):
    sharing = Sharing()
    for name in "abcd":
        if name == "c":
            overwrite_and_restore_times(top / "source/f")
        tree.copy({top / "source": top / name}, sharing.copy_file)

    assert [(top / name / "f").read_text() for name in "abcd"] == ["old", "old", "new", "new"]
    assert len(copies) == 2


def test_frozen_copies_see_stores_into_a_mapping(top, monkeypatch):
    monkeypatch.setattr(reuse, "_is_settled", lambda _: True)
    sharing = Sharing()
    sharing.trusts_stamps = False
    with mapped(top / "source/f") as memory:
        for name in "ab":
            memory[0] = ord(name)
            tree.copy({top / "source": top / name}, sharing.copy_file)

    assert [(top / name / "f").read_text() for name in "ab"] == ["ald", "bld"]


@pytest.mark.parametrize(
    ("check", "count"),
    [
        (Path.read_text, 1),
        (lambda path: path.chmod(0o400), 1),
        (lambda path: path.rename(path.with_name("g")), 1),
        (lambda path: path.write_text("new"), 2),
        (overwrite_and_restore_times, 2),
        (read_and_store, 2),
        (Path.unlink, 2),
        (lambda path: os.link(path, path.parents[1] / "elsewhere"), 2),
        (mapped, 2),
    ],
)
def test_a_file_is_lent_again_only_if_the_check_has_left_it_alone(top, copies, check, count):
    shelf, source, lent = Shelf(top / "shelf", 1 << 20), top / "source/f", top / "dir/f"
    tree.copy({top / "source": top / "dir"}, shelf.copy_file)
    shelf.stamp()

    _still_open = check(lent)
    shelf.clear(top / "dir")
    tree.copy({top / "source": top / "dir"}, shelf.copy_file)

    assert lent.read_text() == source.read_text() == "old"
    assert (lent.stat().st_mode, lent.stat().st_nlink) == (source.stat().st_mode, 1)
    assert len(copies) == count


def test_blocks_that_one_run_has_reserved_are_not_lent_to_the_next(top):
    os.truncate(top / "source/f", 1 << 20)
    shelf, taken = Shelf(top / "shelf", 1 << 30), []
    for _ in range(2):
        tree.copy({top / "source": top / "dir"}, shelf.copy_file)
        shelf.stamp()
        taken.append((top / "dir/f").stat().st_blocks)
        with (top / "dir/f").open("r+b") as file:
            os.posix_fallocate(file.fileno(), 0, 1 << 20)
        shelf.clear(top / "dir")

    assert taken[0] == taken[1]


def test_a_new_mode_within_one_tick_of_the_clock_leaves_the_earlier_copy_alone(top, monkeypatch):
    monkeypatch.setattr(reuse, "_is_settled", lambda _: False)
    monkeypatch.setattr(reuse, "_stamp", lambda _: (0, 0, 0))
    sharing = Sharing()
    for mode in (0o600, 0o700):
        (top / "source/f").chmod(mode)
        tree.copy({top / "source": top / str(mode)}, sharing.copy_file)

    assert (top / str(0o600) / "f").stat().st_mode & 0o777 == 0o600
