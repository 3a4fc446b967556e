"""A leading `~` in a path of the public interface means the home directory."""

import shutil
from pathlib import Path

import pytest
from raftdeck import ClusterSpec, Deck, LocalCluster, NodeProgram, open_wal

from cluster.testing.chaos.scenario.files import SCENARIOS, load, names


@pytest.fixture
def user(tmp_path, monkeypatch):
    """The home directory. The current directory is another one."""
    for name in ("user", "here"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.chdir(tmp_path / "here")
    return tmp_path / "user"


def test_logs_specs_programs_and_scenarios_are_found_in_the_home_directory(user):
    open_wal("~/q").close()
    assert (user / "q" / "SEALED").exists()
    assert ClusterSpec("mine", Path("~/data")).data_dir == user / "data"
    (user / "node").touch(0o700)
    assert str(user / "node") in NodeProgram.of_guest(["~/node"]).options["command"]
    name = next(iter(names()))
    shutil.copy(SCENARIOS / f"{name}.toml", user)
    assert load(f"~/{name}.toml").step == load(name).step
    assert not Path("~").exists()


def test_a_log_that_an_earlier_release_stored_below_a_directory_named_tilde_is_opened(user):
    with open_wal("./~/q") as log:
        log.append(b"old")
    with open_wal("~/q") as log:
        assert log.read(1) == b"old"
    assert not (user / "q").exists()


@pytest.mark.process
@pytest.mark.long(1, core=True)
def test_a_deck_reports_into_the_home_directory_and_its_cluster_is_found_there(home, user):
    with Deck(Path("~/reports")).cluster(1) as cluster:
        where = Path("~") / cluster.spec.data_dir.relative_to(user)
        with LocalCluster.attach(where) as attached:
            assert attached.spec.cluster_id == cluster.spec.cluster_id
        with cluster.client() as client:
            client.put(b"key", b"value")
    assert not Path("~").exists()
