"""scripts/servers, with shell scripts in the place of Go and Maven."""

import subprocess
import sys

from scripts._servers import KAFKA_HOME
from tests.support.paths import ROOT

COPIES = 'for last; do :; done; /bin/mkdir -p "${last#*=}"'


def provide(directory, maven, *names):
    (directory / "mvn").write_text(f"#!/bin/sh\n{maven}\n")
    (directory / "mvn").chmod(0o755)
    command = [sys.executable, ROOT / "scripts" / "servers", *names]
    environment = {"PATH": str(directory), "TEST_SERVERS_DIR": str(directory / "out")}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_missing_tool_is_named_and_the_other_server_is_made_once(tmp_path):
    first = provide(tmp_path, COPIES)
    assert first.returncode == 4
    assert "go is not on PATH; install Go" in first.stderr
    assert first.stdout == f"export KAFKA_HOME={tmp_path / 'out' / KAFKA_HOME.name}\n"
    again = provide(tmp_path, "exit 1", "kafka")
    assert (again.returncode, again.stdout, again.stderr) == (0, first.stdout, "")


def test_a_failed_download_shows_its_output_and_leaves_no_directory(tmp_path):
    failed = provide(tmp_path, f"{COPIES}; echo no route; exit 1", "kafka")
    assert (failed.returncode, failed.stdout) == (4, "")
    assert "no route" in failed.stderr
    assert not [path for path in (tmp_path / "out").iterdir() if path.is_dir()]
