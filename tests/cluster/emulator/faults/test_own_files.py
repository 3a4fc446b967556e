"""A pattern chooses among the own files of a server or program."""

import os

import pytest

from cluster.common.exits import OperationFailedError
from cluster.emulator.supervisor.inject.own_files import chosen, matching


@pytest.fixture
def root(tmp_path):
    root = tmp_path / "files"
    (root / "data/wal").mkdir(parents=True)
    (root / "data/wal/1.wal").write_bytes(b"x" * 10 + bytes(3 << 20))
    (root / "data/wal/2.wal").write_bytes(bytes(100))
    (root / "data/db").write_bytes(bytes(20) + b"x")
    (tmp_path / "outside.wal").write_bytes(b"x" * 1000)
    (root / "link.wal").symlink_to(tmp_path / "outside.wal")
    (root / "up").symlink_to(tmp_path)
    os.mkfifo(root / "pipe.wal")
    return root


@pytest.mark.parametrize(
    ("pattern", "files"),
    [
        ("*.wal", ["data/wal/1.wal", "data/wal/2.wal"]),
        ("wal/[2-9].*", ["data/wal/2.wal"]),
        ("db", ["data/db"]),
        ("data/db", ["data/db"]),
    ],
)
def test_a_pattern_fits_the_end_of_a_path_and_only_regular_files(root, pattern, files):
    assert matching(root, pattern, "n1") == files


@pytest.mark.parametrize("pattern", ["b", "../*", "link.wal", "up/*"])
def test_a_pattern_without_a_match_is_refused_with_some_names(root, pattern):
    with pytest.raises(OperationFailedError, match=r"no file of n1 matches.*data/wal/1\.wal"):
        matching(root, pattern, "n1")


def test_preallocated_zeros_count_neither_for_the_choice_nor_for_the_place(root):
    assert chosen(root, {}, "n1") == {"data/db": 21}
    assert chosen(root, {"files": "*.wal"}, "n1") == {"data/wal/1.wal": 10}
    with pytest.raises(OperationFailedError, match="still empty"):
        chosen(root, {"files": "2.wal"}, "n1")
