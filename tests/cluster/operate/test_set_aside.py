"""`recover` ends at one of its renames, as by a kill or a power cut."""

import os
import shutil
from pathlib import Path

import pytest
from raftdeck import LocalCluster

from cluster.common.files.paths import default_data_dir
from cluster.common.files.set_aside import undo_interrupted_recovery
from cluster.emulator.spec import load_spec
from dashboard.cli.everyday.up import chosen_spec
from tests.cluster.services.backup.restored import started
from tests.support.commands import call_raftdeck
from tests.support.dlog import launched

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]


@pytest.fixture
def moments(home, monkeypatch):
    """Return a function that puts the directories back as they were before a rename of `recover`."""
    with launched(home, 2, dlog_groups=1) as (_, admin):
        admin.map.put(b"key", b"value")
    shutil.rmtree(home / "data/n2")
    (data := default_data_dir("lost")).parent.mkdir(parents=True)
    (home / "data").rename(data)

    def rename(source, target):
        if data in (source, target):
            shutil.copytree(
                data.parent, home / ("first" if source == data else "second"), symlinks=True
            )
        os.rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename)
        assert call_raftdeck("recover", data, "-n", 1, "--yes").returncode == 0

    def go_back(moment):
        shutil.rmtree(data.parent)
        shutil.copytree(home / moment, data.parent, symlinks=True)
        return data

    return go_back


def test_an_interrupted_recovery_can_be_repeated_and_leaves_nothing_else(moments):
    for moment, by_name in (("first", False), ("second", False), ("second", True)):
        data = moments(moment)
        code, _, error = call_raftdeck("recover", "lost" if by_name else data, "-n", 1, "--yes")
        assert code == 0, error
        assert sorted(x.name for x in data.parent.iterdir()) == ["lost", "lost.before-recovery"]
    with started(data) as (_, admin):
        assert admin.map.get(b"key").item.value == b"value"
    shutil.rmtree(data)
    assert chosen_spec({"data": data}).nodes == 3, "a finished recovery is never undone"


def test_a_start_after_an_interrupted_recovery_finds_the_old_cluster(moments, caplog):
    old = load_spec(moments("first"))
    assert chosen_spec({"data": moments("second")}) == old

    moments("second")
    with LocalCluster.launch(old):
        assert [x.name for x in old.data_dir.parent.iterdir()] == ["lost"]
    assert "recover was interrupted" in caplog.text


def test_only_the_directory_that_was_set_aside_returns(moments):
    data = moments("second")
    aside = data.with_name("lost.before-recovery")
    for suffix in ("-2", "-monday", ".bak", "_old"):
        shutil.copytree(aside, aside.with_name(aside.name + suffix), symlinks=True)
    (aside / "newest").touch()
    undo_interrupted_recovery(data)
    assert (data / "newest").exists()


@pytest.mark.parametrize("moment", ["first", "second"])
def test_a_leftover_that_somebody_has_started_is_kept(moments, moment):
    data = moments(moment)
    (made,) = data.parent.glob("lost.recovered-*")
    with started(made) as (_, admin):
        admin.map.put(b"key", b"newer")
    code, _, error = call_raftdeck("recover", data, "-n", 1, "--yes")
    assert (code, "has run since" in error) == (4, True), error
    assert data.is_dir()
    with started(made) as (_, admin):
        assert admin.map.get(b"key").item.value == b"newer"
