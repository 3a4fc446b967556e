"""A directory for durable data gets a durable name. A sync inside it does not promise that."""

import os
from pathlib import Path

import pytest

from cluster.emulator.supervisor.startup import make_data_dir
from node.identity import Identity, claim_directory


@pytest.fixture
def durable(monkeypatch):
    """The names that a sync of their directory has covered, as (inode of the directory, name)."""
    names, real = set(), os.fsync

    def fsync(descriptor):
        real(descriptor)
        if Path(f"/proc/self/fd/{descriptor}").is_dir():
            names.update((os.fstat(descriptor).st_ino, x) for x in os.listdir(descriptor))

    monkeypatch.setattr(os, "fsync", fsync)
    return lambda path: (path.parent.stat().st_ino, path.name) in names


pytestmark = pytest.mark.linux


def test_a_new_data_directory_and_its_new_parents_are_synced(tmp_path, durable):
    make_data_dir(data := tmp_path / "not/yet/data")
    assert all(map(durable, (data, data.parent, data.parent.parent)))


@pytest.mark.parametrize("is_made", [True, False], ids=["by the supervisor", "by the node"])
def test_the_directory_of_a_new_node_is_synced(tmp_path, durable, is_made):
    node = tmp_path / "hosted/n4"
    if is_made:
        node.mkdir(parents=True)
    claim_directory(node, Identity("00" * 16, 4))
    assert durable(node)
    assert is_made or durable(node.parent)
