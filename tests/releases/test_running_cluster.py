"""A cluster that an earlier release has started is refused, but it can be listed, stopped and started again."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from cluster.common.exits import Exit
from cluster.common.files.paths import run_dir_of
from cluster.common.release import OtherVersionError
from cluster.emulator.local import LocalCluster, end_cluster_of
from cluster.emulator.supervisor.control import MessageFeed
from tests.releases.history import RELEASES, check_out
from tests.support.commands import call_raftdeck

MAIN = "import sys; from dashboard.cli.main import main; sys.exit(main())"


@pytest.fixture
def data_dir(home, tmp_path):
    """The data directory of the running cluster `old`."""
    check_out(RELEASES[-1], tmp_path / "code")
    data = tmp_path / "data"
    command = [
        sys.executable,
        "-P",
        "-c",
        MAIN,
        "up",
        "-d",
        "-n",
        "1",
        "--name",
        "old",
        "--data",
        data,
    ]
    environment = os.environ | {"PYTHONPATH": str(tmp_path / "code")}
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)
    yield data
    end_cluster_of(data)


@pytest.mark.process
@pytest.mark.long(10)
def test_a_running_cluster_of_the_last_release_is_refused_until_it_is_restarted(data_dir):
    for line in ("status", "status --watch", "kv put a 1", "node kill n1", "up -d --name old"):
        done = call_raftdeck(*line.split())
        assert (done.returncode, "raftdeck down -c old" in done.stderr) == (Exit.UNFIT, True), line
        assert f"raftdeck up --data {data_dir}" in done.stderr, (
            "a bare `up` starts an empty cluster"
        )
    with pytest.raises(OtherVersionError):
        LocalCluster.attach("old")
    with closing(MessageFeed(run_dir_of("old"))) as feed, pytest.raises(OtherVersionError):
        feed.take()
    assert "old" in call_raftdeck("ls").stdout
    assert call_raftdeck("down", "-c", "old").stdout == f"cluster old: down\ndata: {data_dir}\n"
    assert call_raftdeck("up", "-d", "--data", data_dir).returncode == 0
    assert call_raftdeck("status").returncode == 0
