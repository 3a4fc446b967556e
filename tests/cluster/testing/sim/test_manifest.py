"""A host must have the same copy of a user's program."""

from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.common.exits import UsageError
from cluster.testing.sim.campaigns.manifest import Manifest
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.guests.processes import command_for

FILES = ("own/run", "own/settings", "own/raft/votes.py", "own/build/node", "library/quorum.py")


@pytest.fixture
def profile(tmp_path, monkeypatch):
    for name in (*FILES, "own/notes.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("new")
    monkeypatch.chdir(tmp_path / "own")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "library"))
    for name in ("run", "build/node"):
        Path(name).chmod(0o700)
    words = ("./run", "--settings=settings")
    return GuestProfile(command_for(words), words)


@pytest.mark.parametrize("name", FILES)
def test_a_campaign_refuses_a_host_with_an_older_file(profile, tmp_path, name):
    def submit(function, *arguments):
        (tmp_path / name).write_text("old")
        future = Future()
        future.set_result(function(*arguments))
        return future

    with pytest.raises(UsageError, match=f"a different copy of .*{name};"):
        run_task(Task(1, 1, profile), SimpleNamespace(size=1, submit=submit), lambda *_: None)


def test_a_host_needs_only_the_files_that_the_command_names(profile):
    manifest = Manifest.of(profile)
    Path("raft/votes.py").unlink()
    Path("notes.txt").write_text("old")
    manifest.check()
    Path("settings").unlink()
    with pytest.raises(UsageError, match=r"has no .*settings"):
        manifest.check()


def test_an_interpreter_may_differ_but_not_its_script(profile):
    words = ("sh", "raft/votes.py")
    manifest = Manifest.of(GuestProfile(command_for(words), words))
    assert list(manifest.named) == [str(Path("raft/votes.py").absolute())]


def test_a_search_that_reaches_its_limit_warns(profile, monkeypatch):
    assert not Manifest.of(profile).warnings
    monkeypatch.setattr("cluster.testing.sim.campaigns.manifest.ENTRIES_MAX", 2)
    assert "too many files" in Manifest.of(profile).warnings[0]
