"""A crash test tries the states that a real ext4 leaves (tests/cluster/external/tracer/test_real_ext4.py), and only those count as its."""

import pytest

from cluster.external.tracer import tree
from cluster.testing.crash.outcomes import proposed
from tests.cluster.external.tracer.rig import contents, run, watched

pytestmark = [pytest.mark.process, pytest.mark.long(1)]

PRELUDE = """
f = os.open("f", os.O_RDWR)
def new(name, size):
    os.write(os.open(name, os.O_WRONLY | os.O_CREAT), b"n" * size)
def sync(name):
    os.fsync(os.open(name, os.O_RDONLY))
"""
OLD = b"o" * 600


def tried(tmp_path, source):
    """Return the directories that are tried after a program's end: on ext4, and only in the strict model."""
    states = {False: [], True: []}
    with watched(tmp_path) as disk:
        (disk.root / "f").write_bytes(OLD)
        (disk.root / "d").mkdir()
        run(disk, PRELUDE + source)
        pending = disk.pending()
        for outcome in {proposal() for proposal in proposed(pending, "strict", 1)}:
            assert pending.complete(outcome) == outcome
            pending.copy(outcome, tmp_path / "copy")
            states[pending.needs_strict(outcome)].append(contents(tmp_path / "copy"))
            tree.remove(tmp_path / "copy")
    return states[False], states[True]


@pytest.mark.parametrize(
    ("source", "left"),
    [
        ("os.ftruncate(f, 8192); os.pwrite(f, b'n', 0)", b"n" + OLD[1:]),
        ("os.pwrite(f, b'n' * 2000, 600)", OLD + bytes(2000)),
        ("os.pwrite(f, b'n' * 200, 500)", OLD[:500] + b"n" * 100),
        ("os.pwrite(f, b'n' * 5000, 600)", OLD + b"n" * 3496),
        ("os.ftruncate(f, 100)", OLD[:100] + bytes(500)),
        ("os.rename('f', 'g'); os.pwrite(f, b'n', 0); os.fdatasync(f)", b"n" + OLD[1:]),
    ],
    ids=["header", "zeros", "overwrite", "page", "truncation", "fdatasync"],
)
def test_a_state_that_ext4_leaves_is_tried(source, left, tmp_path):
    on_ext4, _ = tried(tmp_path, source)
    assert {"d": None, "f": left} in on_ext4


def test_a_replacement_without_a_sync_is_whole_or_zeros_on_ext4_and_elsewhere_also_short(tmp_path):
    on_ext4, strict = tried(tmp_path, "new('g', 1000); os.rename('g', 'f'); sync('.')")
    assert {state["f"] for state in on_ext4} == {bytes(1000), b"n" * 1000}
    assert {b"", b"n" * 512} <= {state["f"] for state in strict}


def test_a_synced_directory_is_lost_with_its_own_name_only_in_the_strict_model(tmp_path):
    source = "os.mkdir('e'); os.mkdir('e/x'); os.rename('f', 'd/f'); sync('d'); os.rename('d/f', 'e/x/f'); sync('e/x')"
    on_ext4, strict = tried(tmp_path, source)
    assert [sorted(state) for state in on_ext4] == [["d", "e", "e/x", "e/x/f"]]
    assert {tuple(sorted(state)) for state in strict} == {("d",), ("d", "e")}
