"""A copy, and what a cut brings back, have all that a check could look at."""

import errno
import os
import stat
from unittest.mock import Mock

import pytest

from cluster.external.tracer import tree
from cluster.external.tracer.outcomes import Outcome
from tests.cluster.external.tracer.rig import contents, mark, run

pytestmark = pytest.mark.process


def looks(path):
    status = path.lstat()
    marks = [x for x in os.listxattr(path, follow_symlinks=False) if x.startswith("user.")]
    return status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, marks


@pytest.fixture
def names(disk):
    """One name of each kind, with rare metadata."""
    (disk.root / "file").write_text("old")
    (disk.root / "empty").touch()
    (disk.root / "directory").mkdir()
    (disk.root / "symlink").symlink_to("file")
    os.mkfifo(disk.root / "fifo")
    for name in ("file", "empty", "directory"):
        mark(disk.root / name)
    for path in disk.root.iterdir():
        if os.geteuid() == 0:
            os.chown(path, 0, 5, follow_symlinks=False)
        os.utime(path, ns=(1, 2), follow_symlinks=False)
    (disk.root / "file").chmod(0o4700)
    return {path.name: looks(path) for path in disk.root.iterdir()}


def test_a_copy_keeps_attributes_owners_times_and_modes(disk, names, tmp_path):
    disk.pending().copy(Outcome(), tmp_path / "copy")
    assert {name: looks(tmp_path / "copy" / name) for name in names} == names


@pytest.mark.long(1, core=True)
def test_a_cut_keeps_the_metadata_of_what_it_restores(disk, names):
    run(disk, """
        os.unlink("empty"); os.rmdir("directory")
        os.write(os.open("file", os.O_WRONLY), b"new")
        os.utime("file", ns=(1, 2)); os.chmod("file", 0o4700)
    """)  # fmt: skip
    disk.cut()
    assert {name: looks(disk.root / name) for name in names} == names


def test_an_attribute_that_cannot_be_copied_is_an_error(disk, names, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "setxattr", Mock(side_effect=OSError(errno.ENOTSUP, "not supported")))
    with pytest.raises(tree.CopyError, match="not supported"):
        disk.pending().copy(Outcome(), tmp_path / "copy")


@pytest.mark.long(3)
@pytest.mark.parametrize("mode", [0o300, 0o600, 0])
def test_a_closed_directory_is_copied_and_cut(disk, tmp_path, mode):
    """Root may open any directory, so only other users can see this fail."""
    run(disk, f"""
        os.makedirs("d/e"); open("d/e/f", "w").write("old"); os.link("d/e/f", "g"); os.sync()
        open("d/e/f", "a").write("new"); os.unlink("g"); os.mkdir("d/later"); os.chmod("d", {mode})
    """)  # fmt: skip
    disk.pending().copy(disk.pending().lose_all(), tmp_path / "copy")
    disk.cut()
    for top in (disk.root, tmp_path / "copy"):
        assert stat.S_IMODE((top / "d").stat().st_mode) == mode
        (top / "d").chmod(0o700)
        assert contents(top) == {"d": None, "d/e": None, "d/e/f": b"old", "g": b"old"}


@pytest.mark.long(1)
def test_a_cut_undoes_the_truncation_of_a_file_with_holes(disk):
    with (disk.root / "f").open("wb") as file:
        for at in (0, 3 * tree.BLOCK_BYTES - 1, 9 * tree.BLOCK_BYTES + 5):
            os.pwrite(file.fileno(), b"abc", at)
        file.truncate(20 * tree.BLOCK_BYTES)
    before = contents(disk.root)
    run(disk, "os.truncate('f', 1)")
    assert disk.cut().writes == 1
    assert contents(disk.root) == before


def test_reading_skips_holes_and_zeros(tmp_path):
    with (tmp_path / "f").open("wb+", buffering=0) as file:
        file.write(b"abc" + bytes(3 * tree.BLOCK_BYTES))
        file.truncate(1 << 40)
        assert tree.read_trimmed(file.fileno(), 1, 1 << 40) == b"bc"
        os.pwrite(file.fileno(), b"z", 1 << 39)
        assert [at for at, _ in tree.blocks(file.fileno(), 0, 1 << 40)] == [0, 1 << 39]
