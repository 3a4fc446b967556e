"""A command that meets a running cluster of an earlier release names both versions, and does its work."""

import tomllib

import pytest

from cluster.system.release import VERSION
from tests.releases.history import ROOT, raftdeck_of
from tests.support.commands import run_raftdeck


def test_the_version_is_that_of_the_distribution():
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"] == VERSION


@pytest.mark.process
@pytest.mark.parametrize(
    ("release", "version"),
    [
        pytest.param("3d4768f", "0.9.1", marks=pytest.mark.long(30)),
        pytest.param("3b16d36", "0.6.0", marks=pytest.mark.long(10, core=True)),
        pytest.param("c2ccc13", "0.3.0 or 0.4.0", marks=pytest.mark.long(30)),
    ],
)
def test_commands_work_on_an_older_cluster_and_name_both_versions(release, version, home):
    raftdeck_of(release, home / "code", "up", "--detach", "--nodes", "1")
    try:
        put, got = run_raftdeck("kv", "put", "k", "v"), run_raftdeck("kv", "get", "k")
        up = run_raftdeck("up", "--detach")
    finally:
        down = run_raftdeck("down")
    assert (got.stdout, put.returncode, down.returncode) == ("v", 0, 0)
    note = f"cluster 'deck' runs raftdeck {version}, and this is raftdeck {VERSION};"
    assert [x.stderr.count(note) for x in (put, got, up)] == [int(version != VERSION)] * 3
