"""The watcher agrees with an independent model on random programs, and the model notices mistakes in it."""

import os
import random
import shutil
import subprocess
import sys

import pytest

from tests.cluster.external.tracer import model
from tests.cluster.external.tracer.rig import running
from tests.support.paths import ROOT
from tests.support.suites import sized

pytestmark = pytest.mark.process

REUSES_AN_INODE, SYNCS_AN_EXCHANGED_FILE_FROM_OUTSIDE = 42, 2268454795


@pytest.mark.long(3, core=["5", "6", "7", "8", "12"])
@pytest.mark.parametrize(
    "seed", [*range(1, 13), REUSES_AN_INODE, SYNCS_AN_EXCHANGED_FILE_FROM_OUTSIDE]
)
def test_cuts_of_a_random_program_leave_what_the_model_allows(seed, disk, tmp_path):
    model.check(seed, tmp_path / "model")


@pytest.mark.long(30)
def test_cuts_of_new_random_programs_leave_what_the_model_allows(disk, tmp_path):
    first = random.getrandbits(32)
    for seed in range(first, first + sized(30, 200)):
        print("seed", seed)
        model.check(seed, tmp_path / "model")
        shutil.rmtree(tmp_path / "model")


RACERS = """
    def race(me):
        file = os.open("slots", os.O_WRONLY | (os.O_DSYNC if me % 2 else 0))
        for value in range(1, 1 << 30):
            os.pwrite(file, b"%8d" % value, 8 * me)
            if me == 2:
                os.fsync(file)
            if me:
                os.write(1, b"%d %d\\n" % (me, value))
    for me in range(4):
        threading.Thread(target=race, args=(me,)).start()
"""


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("seed", range(8))
def test_threads_that_race_in_one_sector_keep_what_each_has_synced(seed, disk):
    (disk.root / "slots").write_bytes(b"%8d" % 0 * 4)
    with running(disk, RACERS) as child:
        lines = [child.stdout.readline() for _ in range(30 + 7 * seed)]
        disk.cut(seed or None, "strict")
        lines += child.stdout.readlines()
    slots = (disk.root / "slots").read_bytes()
    for me, value in (map(int, line.split()) for line in lines):
        assert int(slots[8 * me : 8 * me + 8]) >= value


MISTAKES = {
    "O_DSYNC is no sync": ("operations", "bool(flags & O_DSYNC)", "False"),
    "RWF_DSYNC is no sync": ("operations", "bool(extra & _RWF_SYNCS)", "False"),
    "msync is no sync": ("calls", "(2, _ANY_BIT, [4])", "(2, _ANY_BIT, [0])"),
    "a sync through another name is missed": (
        "operations",
        " or self._is_noted(inode) or self._is_named(inode)",
        "",
    ),
    "O_APPEND is ignored": ("operations", "flags & O_APPEND and", "False and"),
    "O_TRUNC is ignored": ("operations", "0) if flags & O_TRUNC else None", "0) if False else None"),
    "only the first vector counts": ("operations", "[1::2])", "[1:2])"),
    "a failed call counts": ("recorder", "has_failed = result < 0 or", "has_failed = False and"),
    "a sync of a file stores all files": (
        "recorder",
        "call.files or (operation.inode,)",
        "tuple(self._notes.files)",
    ),
    "a sync of a directory stores nothing": ("syncs", ", directory=sync.inode", ""),
    "a sync of a directory stores all names": ("syncs", "directory=sync.inode", "names=sync.number"),
    "ext4 forgets the name of a synced file": ("syncs", "name.inode in files or ", ""),
    "fdatasync commits a rename": ("syncs", "not sync.is_data_only", "True"),
    "ext4 renames before it has the length": ("journal", "any(map(_begins_a_page, notes))", "False"),
    "an append overtakes a name on ext4": ("outcomes", "if is_over and change.growth", "if False"),
    "a new watcher forgets the journal": ("tracer", "notes = read_notes(root, side)", "notes = Notes()"),
    "names reach the disk in any order on ext4": ("outcomes", "elif is_over or change", "elif change"),
    "an append ends at a sector on ext4": ("contents", 'PAGE if model == "ext4" else SECTOR', "SECTOR"),
    "a note lacks the end of its last sector": ("recorder", "end + -end % SECTOR", "end"),
    "truncated data comes back": ("undo", "min(high, end) - note.start", "high - note.start"),
    "a second name does not come back": ("undo", "os.link(saved, path, follow_symlinks=False)", "pass"),
}  # fmt: skip


@pytest.mark.long(
    3, core=["O_DSYNC is no sync", "O_APPEND is ignored", "a new watcher forgets the journal"]
)
@pytest.mark.parametrize(
    "mistake",
    MISTAKES,
)  # fmt: skip
def test_the_model_notices_a_mistake_that_is_planted_in_the_watcher(mistake, disk, tmp_path):
    module, right, wrong = MISTAKES[mistake]
    packages = tmp_path / "packages"
    shutil.copytree(ROOT / "cluster/external/tracer", packages / "cluster/external/tracer")
    shutil.copytree(
        ROOT / "wal", packages / "wal"
    )  # its place tells the tracer where to import from
    for name in ("cluster/__init__.py", "cluster/external/__init__.py", "node", "tests"):
        (packages / name).symlink_to(ROOT / name)
    source = packages / f"cluster/external/tracer/{module}.py"
    assert source.read_text().count(right) == 1
    source.write_text(source.read_text().replace(right, wrong))
    result = subprocess.run(
        [sys.executable, "-m", "tests.cluster.external.tracer.model", "1", "200"],
        cwd=packages,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    print(result.stderr)
    assert "the model disagrees at seed" in result.stderr
    assert "the program did something else" not in result.stderr
