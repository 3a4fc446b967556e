"""A disk that three real nodes share fills up with log that they keep for a frozen one."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

NAMESPACE = ("unshare", "--mount", "--propagation", "private")
"""What is mounted in it ends with the process."""


@pytest.mark.parametrize(
    ("mib", "groups"),
    [
        pytest.param(64, 1, marks=pytest.mark.long("crashes")),
        *(
            pytest.param(*x, marks=pytest.mark.long("scale"))
            for x in [(200, 1), (500, 1), (300, 32)]
        ),
    ],
)
@pytest.mark.linux
def test_a_cluster_comes_back_from_a_full_disk_by_itself(home: Path, mib: int, groups: int) -> None:
    place = home / "disk"
    place.mkdir()
    trial = [*NAMESPACE, "mount", "-t", "tmpfs", "tmpfs", str(place)]
    if os.geteuid() or subprocess.run(trial, capture_output=True, check=False).returncode:
        pytest.skip("a small disk cannot be mounted here")
    command = [*NAMESPACE, sys.executable, "-m", "tests.node.storage.small_disk", str(place)]
    command += [str(mib), str(groups)]
    played = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    scenes = ["resume", "restart", "leader dies", "no free byte"]
    assert played.stdout.splitlines() == scenes, played.stderr
