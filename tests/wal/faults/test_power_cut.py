"""What a power cut takes, and what it must leave: one suite for every disk that loses unsynced data.

They are the simulator's, the one of the log's tests, and power-loss mode over the real file system.
"""

import shutil
import tempfile
from pathlib import Path
from typing import Any, Protocol

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cluster.testing.sim.world.disk import SimDisk
from wal import OsFilesystem
from wal.faults.draws import Stream
from wal.faults.memory_disk import MemoryDisk
from wal.faults.power_cut import SECTOR_BYTES
from wal.faults.power_loss import WriteBackFilesystem
from wal.filesystem import Filesystem


class Disk(Protocol):
    """A disk whose power can be cut. All paths are below `root`."""

    root: str

    @property
    def fs(self) -> Filesystem:
        """The file system on it."""

    def cut(self, seed: int | None = None) -> None:
        """Lose what is not synced: all of it, or with a seed a drawn part."""


class Simulators:
    """The simulator's disk."""

    def __init__(self, directory: Path) -> None:
        self.root = "disk"
        self.fs = SimDisk()

    def cut(self, seed: int | None = None) -> None:
        self.fs.power_cut(None if seed is None else Stream(seed, "torn"))


class Tests:
    """The disk of the log's tests."""

    __test__ = False

    def __init__(self, directory: Path) -> None:
        self.root = "/disk"
        self.fs = MemoryDisk()

    def cut(self, seed: int | None = None) -> None:
        self.fs.power_cut(None if seed is None else Stream(seed, "torn"))


class PowerLossMode:
    """The real file system below a cache that dies with its process."""

    def __init__(self, directory: Path) -> None:
        self.root = tempfile.mkdtemp(dir=directory)
        self.fs = WriteBackFilesystem(OsFilesystem())

    def cut(self, seed: int | None = None) -> None:
        if seed is not None:
            self.fs.tear(seed)
        self.fs = WriteBackFilesystem(OsFilesystem())


DISKS = (Simulators, Tests, PowerLossMode)


@pytest.fixture(params=DISKS)
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Disk:
    made: Disk = request.param(tmp_path)
    for name in "de":
        made.fs.mkdirs(f"{made.root}/{name}")
    return made


def write(disk: Disk, name: str, content: bytes) -> None:
    """Make a file with this content, all of it durable."""
    path = f"{disk.root}/{name}"
    file = disk.fs.open(path, create=True)
    file.pwritev([content], 0)
    file.datasync()
    disk.fs.sync_dir(path.rpartition("/")[0])


def read(disk: Disk, name: str) -> bytes:
    file = disk.fs.open_read(f"{disk.root}/{name}")
    return file.pread(file.size(), 0)


def names(disk: Disk, directory: str = "d") -> list[str]:
    return disk.fs.listdir(f"{disk.root}/{directory}")


def test_a_power_cut_takes_what_was_not_synced(disk: Disk) -> None:
    write(disk, "d/a", b"durable")
    file = disk.fs.open(f"{disk.root}/d/a")
    file.pwritev([b"lost"], 0)
    file.pwritev([b"lost too"], 100)
    assert read(disk, "d/a").startswith(b"lost")
    disk.cut()
    assert read(disk, "d/a") == b"durable"


@pytest.mark.parametrize("sync", ["datasync", "sync"])
def test_a_name_is_durable_only_after_its_directory_was_synced(disk: Disk, sync: str) -> None:
    for is_synced in (False, True):
        file = disk.fs.open(f"{disk.root}/d/a", create=True)
        file.pwritev([b"content"], 0)
        getattr(file, sync)()
        assert names(disk) == ["a"]
        if is_synced:
            disk.fs.sync_dir(f"{disk.root}/d")
        disk.cut()
        assert names(disk) == ["a"] * is_synced
    assert read(disk, "d/a") == b"content"


def test_an_unsynced_rename_and_an_unsynced_unlink_come_undone(disk: Disk) -> None:
    write(disk, "d/a", b"a")
    write(disk, "d/b", b"b")
    file = disk.fs.open(f"{disk.root}/d/a")
    disk.fs.rename(f"{disk.root}/d/a", f"{disk.root}/d/c")
    disk.fs.unlink(f"{disk.root}/d/b")
    file.pwritev([b"x"], 0)
    file.datasync()
    assert names(disk) == ["c"]
    assert not disk.fs.exists(f"{disk.root}/d/b")
    with pytest.raises(FileNotFoundError):
        disk.fs.open(f"{disk.root}/d/b")
    disk.cut()
    assert names(disk) == ["a", "b"]
    assert read(disk, "d/a") == b"x", "content follows the file"
    disk.fs.rename(f"{disk.root}/d/a", f"{disk.root}/d/c")
    disk.fs.sync_dir(f"{disk.root}/d")
    disk.cut()
    assert names(disk) == ["b", "c"]
    disk.fs.unlink(f"{disk.root}/d/b")
    disk.fs.sync_dir(f"{disk.root}/d")
    disk.cut()
    assert names(disk) == ["c"]


def test_a_sync_of_one_directory_leaves_the_others_unsynced(disk: Disk) -> None:
    disk.fs.open(f"{disk.root}/d/a", create=True)
    disk.fs.open(f"{disk.root}/e/b", create=True)
    disk.fs.sync_dir(f"{disk.root}/d")
    disk.cut()
    assert names(disk, "d") == ["a"]
    assert names(disk, "e") == []


def test_an_unsynced_truncation_comes_undone_and_a_synced_one_does_not(disk: Disk) -> None:
    write(disk, "d/a", b"x" * 2000)
    file = disk.fs.open(f"{disk.root}/d/a")
    file.truncate(10)
    assert file.size() == 10
    disk.cut()
    assert len(read(disk, "d/a")) == 2000
    file = disk.fs.open(f"{disk.root}/d/a")
    file.truncate(10)
    file.sync()
    disk.cut()
    assert read(disk, "d/a") == b"x" * 10


def test_a_write_behind_the_end_leaves_zeros_between(disk: Disk) -> None:
    write(disk, "d/a", b"x")
    file = disk.fs.open(f"{disk.root}/d/a")
    file.pwritev([b"y"], 1000)
    file.datasync()
    disk.cut()
    assert read(disk, "d/a") == b"x" + bytes(999) + b"y"


def test_a_torn_cut_keeps_what_was_synced_and_whole_sectors_of_the_rest(disk: Disk) -> None:
    sectors = 6
    old, new = b"o" * SECTOR_BYTES, b"n" * SECTOR_BYTES
    kept = set()
    for seed in range(60):
        write(disk, f"d/{seed}", old * sectors)
        disk.fs.open(f"{disk.root}/d/{seed}").pwritev([new * (sectors - 1)], SECTOR_BYTES)
        disk.cut(seed)
        found = read(disk, f"d/{seed}")
        parts = [found[at : at + SECTOR_BYTES] for at in range(0, len(found), SECTOR_BYTES)]
        assert len(parts) == sectors
        assert parts[0] == old, "nobody wrote to this sector again"
        assert set(parts) <= {old, new}
        kept.add(parts.count(new))
    assert {0, sectors - 1} < kept, "all, nothing, and parts"


# --- any steps --------------------------------------------------------------------------

NAMES = ("a", "b", "c")
SIZES = st.integers(0, 3 * SECTOR_BYTES)
STEP = st.one_of(
    st.tuples(st.just("write"), st.sampled_from(NAMES), SIZES, st.binary(min_size=1, max_size=900)),
    st.tuples(st.just("zero"), st.sampled_from(NAMES), SIZES, st.integers(1, 1500)),
    st.tuples(st.just("truncate"), st.sampled_from(NAMES), SIZES),
    st.tuples(st.just("sync"), st.sampled_from(NAMES)),
    st.tuples(st.just("rename"), st.sampled_from(NAMES), st.sampled_from(NAMES)),
    st.tuples(st.just("unlink"), st.sampled_from(NAMES)),
    st.tuples(st.just("reopen"), st.sampled_from(NAMES)),
    st.tuples(st.just("sync_dir")),
)


class Side:
    """A disk, and the handles that a process holds on it."""

    def __init__(self, fs, directory: str) -> None:
        self.fs = fs
        self.directory = directory
        self.handles: dict[str, Any] = {}

    def do(self, step: tuple) -> None:
        """Take one step; a name that is not there is made."""
        fs, kind = self.fs, step[0]
        if kind == "sync_dir":
            fs.sync_dir(self.directory)
            return
        path = f"{self.directory}/{step[1]}"
        if kind == "rename":
            if step[1] != step[2] and fs.exists(path):
                target = f"{self.directory}/{step[2]}"
                fs.rename(path, target)
                self.handles.pop(target, None)
                if path in self.handles:
                    self.handles[target] = self.handles.pop(path)
            return
        if kind == "unlink":
            if fs.exists(path):
                fs.unlink(path)
                self.handles.pop(path, None)
            return
        if kind == "reopen":
            if path in self.handles:
                self.handles.pop(path).close()
            return
        file = self._file(path)
        match step:
            case ("write", _, offset, data):
                file.pwritev([data[:1], data[1:]], offset)
            case ("zero", _, offset, length):
                file.zero_fill(offset, length)
            case ("truncate", _, length):
                file.truncate(length)
            case ("sync", _):
                file.datasync()

    def _file(self, path: str):
        if path not in self.handles:
            self.handles[path] = self.fs.open(path, create=not self.fs.exists(path))
        return self.handles[path]

    def content(self) -> dict[str, bytes]:
        """What a reader sees."""
        found = {}
        for name in self.fs.listdir(self.directory):
            file = self.fs.open_read(f"{self.directory}/{name}")
            found[name] = file.pread(1 << 20, 0)
            assert file.size() == len(found[name])
            file.close()
        return found


@settings(
    max_examples=150, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(steps=st.lists(STEP, max_size=40))
@pytest.mark.long(1, core=True)
def test_all_disks_show_the_same_and_lose_the_same(tmp_path: Path, steps: list[tuple]) -> None:
    """Readers see the same at every step, and find the same after a cut."""
    disks: list[Disk] = [make(tmp_path) for make in DISKS]
    sides = [Side(disk.fs, disk.root) for disk in disks]
    for step in steps:
        for side in sides:
            side.do(step)
        first, *others = (side.content() for side in sides)
        assert others == [first] * len(others)
    for disk in disks:
        disk.cut()
    first, *others = (Side(disk.fs, disk.root).content() for disk in disks)
    assert others == [first] * len(others)


@settings(
    max_examples=100, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(steps=st.lists(STEP, max_size=25), seed=st.integers(0, 1 << 32))
@pytest.mark.long(1, core=True)
def test_a_torn_cut_leaves_old_or_new_sectors_and_a_prefix_of_the_names(
    tmp_path: Path,
    steps: list[tuple],
    seed: int,
) -> None:
    root = Path(tempfile.mkdtemp(dir=tmp_path))
    model = SimDisk()
    model.mkdirs("disk")
    cache = WriteBackFilesystem(OsFilesystem())
    ours, theirs = Side(cache, str(root)), Side(model, "disk")
    prefixes: list[set[str]] = []
    synced: dict[str, bytes] = {}  # in files whose names may not be durable
    for step in steps:
        if step[0] == "sync_dir":
            prefixes.clear()
        ours.do(step)
        theirs.do(step)
        prefixes.append(set(theirs.content()))
        if step[0] == "sync":
            synced[step[1]] = theirs.content()[step[1]]
    seen = ours.content()
    torn = cache.tear(seed)
    found = Side(OsFilesystem(), str(root)).content()
    model.power_cut(None)
    before = theirs.content()
    assert set(found) in [set(before), *prefixes, set(seen)]
    assert 0 <= torn.sectors_kept <= torn.sectors
    if not any(step[0] in ("rename", "unlink") for step in steps):
        for name, content in found.items():
            parts = (before.get(name, b""), synced.get(name, b""), seen[name])
            assert len(content) in map(len, parts) or min(map(len, parts)) < len(content) < len(
                seen[name]
            )
            for start in range(0, len(content), SECTOR_BYTES):
                piece = content[start : start + SECTOR_BYTES]
                allowed = [part[start : start + len(piece)] for part in parts]
                assert piece in [part.ljust(len(piece), b"\0") for part in allowed]
    shutil.rmtree(root)
