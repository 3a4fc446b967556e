"""A disk that three real nodes share fills up, and writes resume."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.refusals import need_namespaces

pytestmark = pytest.mark.process

NAMESPACE = ("unshare", "--mount", "--propagation", "private")
"""What is mounted in it ends with the process."""
SCENES = {
    "absent": ["resume", "restart", "leader dies", "no free byte"],
    "keys": ["own keys", "no free byte"],
    "records": ["own records", "no free byte"],
    "garbage": ["shrunk"],
    "in_flight": ["dropped"],
    "ports": ["DeleteTopics", "DeleteRange"],
    "archived": ["removed"],
}
SHORT = [(64, "absent", 1), (200, "records", "remove"), (120, "in_flight", "all")]
LONG = [
    *[(200, "absent", 1), (500, "absent", 1), (300, "absent", 32), (200, "records", "trim")],
    *[(200, "keys", engine) for engine in ("memory", "lmdb", "rocksdb", "rocksdb-blob")],
    *[(200, "garbage", engine) for engine in ("lmdb", "rocksdb", "rocksdb-blob")],
    *[(120, "in_flight", "followers"), (100, "ports", ""), (200, "archived", "")],
]


@pytest.mark.long(30, core=["64-absent-1", "200-records-remove", "120-in_flight-all"])
@pytest.mark.parametrize(("mib", "play", "option"), [*SHORT, *LONG])
@pytest.mark.linux
def test_a_cluster_comes_back_from_a_full_disk(
    home: Path, mib: int, play: str, option: object
) -> None:
    place = home / "disk"
    place.mkdir()
    need_namespaces(*NAMESPACE, "mount", "-t", "tmpfs", "tmpfs", place)
    command = [*NAMESPACE, sys.executable, "-m", "tests.node.storage.small_disk", str(place)]
    command += [str(mib), play, str(option)]
    played = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert played.stdout.splitlines() == SCENES[play], played.stderr
