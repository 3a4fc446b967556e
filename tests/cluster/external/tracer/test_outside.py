"""The watcher tells data outside its directory from logs, pid files and temporary files."""

import subprocess

import pytest

from cluster.external.tracer.outside import PATHS_MAX
from tests.cluster.external.tracer.rig import run, running
from tests.support.waiting import until

pytestmark = pytest.mark.process

WRITE, READ = "open('../f', 'a').write('1')", "open('../f').read()"
MAP = "file = os.open('../f', os.O_RDWR); memory = mmap.mmap(file, 1)"


def outside_after(disk, first, second):
    run(disk, first)
    disk.cut()
    assert not disk.figures().outside
    run(disk, second)
    disk.kill()
    return disk.figures().outside


DATA = {
    "appended": (WRITE, READ),
    "renamed": ("open('../t', 'w').write('1'); os.rename('../t', '../f')", READ),
    "moved out": ("open('t', 'w').write('1'); os.rename('t', '../f')", READ),
    "through a link": ("os.symlink('..', 'up'); open('up/f', 'w').write('1')", READ),
    "mapped": (f"open('../f', 'w').truncate(1); {MAP}; memory[0] = 1", MAP),
    "read, then emptied": (WRITE, f"{READ}; open('../f', 'w')"),
    "appended, then read": (WRITE, f"{WRITE}; {READ}"),
    "after many others": (f"for n in range({PATHS_MAX}): open(f'../{{n}}', 'w').write('1')\n{WRITE}", READ),
}  # fmt: skip
NO_DATA = {
    "log": (WRITE, "os.write(os.open('../f', os.O_RDWR | os.O_APPEND), b'2')"),
    "written anew": (f"open('../f', 'w').write('1'); {READ}",) * 2,
    "replaced": (WRITE, f"os.unlink('../f'); {WRITE}; {READ}"),
    "removed": (f"{WRITE}; os.unlink('../f')", "pass"),
    "pid file": ("open('../a.pid', 'w').write('1')", "open('../a.pid').read()"),
    "lock file": ("open('../.s.5432.lock', 'w').write('1')", "open('../.s.5432.lock').read()"),
    "compiled code": ("open('../a.pyc', 'w').write('1')", "open('../a.pyc').read()"),
    "inside": ("f = open('f', 'w'); f.write('1'); f.flush(); os.fsync(f)", "open('f').read()"),
}


def cases(table):
    return [
        pytest.param(x, marks=pytest.mark.long(1, core=True) if n else ())
        for n, x in enumerate(table)
    ]


@pytest.mark.long(1)
@pytest.mark.parametrize("case", cases(DATA))
def test_a_file_that_the_next_life_reads_is_named(disk, case):
    assert outside_after(disk, *DATA[case]) == str(disk.root.parent / "f")


@pytest.mark.long(1)
@pytest.mark.parametrize("case", cases(NO_DATA))
def test_any_other_file_is_not_named(disk, case):
    assert outside_after(disk, *NO_DATA[case]) == ""


@pytest.mark.long(1)
def test_a_read_is_noticed_although_no_watched_call_follows(disk):
    run(disk, WRITE)
    disk.kill()
    with running(disk, f"{READ}; signal.pause()"):
        until(lambda: disk.figures().outside)


@pytest.mark.long(1)
def test_the_output_of_a_program_is_no_data_although_its_owner_reads_it(disk, tmp_path):
    for _ in range(2):
        with (tmp_path / "output").open("a") as output:
            disk.start(["/bin/echo", "1"], stdout=output, stderr=subprocess.STDOUT).wait()
        assert (tmp_path / "output").read_text()
        disk.kill()
    assert not disk.figures().outside
