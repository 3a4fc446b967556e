"""Lets a release store data, and keeps the result as samples.

    python -m tests.releases.history COMMIT      writes samples/COMMIT.tar.xz
    python -m tests.releases.history COMMIT-topics      writes a sample with only Kafka's topics

Add a sample with each release. It needs Go for BadgerDB, and network namespaces for a cluster on packets.
Never write an existing one again: it stands for data that people have.
"""

import lzma
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parent.parent
RELEASES = (
    "b343ef3", "a8dceb0", "01cf2b8", "7d409996", "b5828a6", "c2ccc13", "3b16d36", "3d4768f", "aaf4771", "42c4aa2",
    "965030e6", "7f3f2408", "9f74e8086",
)  # fmt: skip
SNAPSHOT_FORMATS = {"b343ef3": 1, "b871365": 2, "a35100a": 3, "7d40999": 4} | dict.fromkeys(
    RELEASES[1:], 4
)
"""By sample. One that `RELEASES` does not name has only the keys."""
KEYS = {b"key/%02d" % number: b"value %d" % number for number in range(2, 20)} | {
    b"key/00": b"changed",
    b"key/last": b"\xff after the snapshot",
}
"""What `store.py` leaves below `key/`."""
_LEFT_OUT = ("LOG", "LOCK", "node.log", "supervisor.log", "NODES.json", "repro.sh")
"""They name the machine's paths or processes, and hold no data."""


def since(release):
    return RELEASES[RELEASES.index(release) :]


def git(*words):
    return subprocess.run(["git", "-C", ROOT, *words], capture_output=True, check=True).stdout


def skip_without(commit):
    try:
        git("cat-file", "-e", f"{commit}^{{commit}}")
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"no git history with the release {commit} in this checkout")


def check_out(commit, directory):
    """Write the packages of a commit into a new directory."""
    skip_without(commit)
    directory.mkdir()
    packages = git("archive", commit, "wal", "node", "cluster", "dashboard")
    subprocess.run(["tar", "-x", "-C", directory], input=packages, check=True)


def store_with(commit, directory, *words):
    """Run `store.py` with these arguments on the code of a commit, in an empty directory."""
    with tempfile.TemporaryDirectory(prefix="rd-") as name:
        code = Path(name) / "code"
        check_out(commit, code)
        own = {"PYTHONPATH": str(code), "XDG_RUNTIME_DIR": name, "XDG_STATE_HOME": name}
        command = [sys.executable, "-P", HERE / "store.py", *words]
        subprocess.run(command, cwd=directory, env=os.environ | own, check=True)


def unpack(commit, directory):
    """Put a sample into an existing directory, and return that."""
    packed = lzma.decompress((HERE / "samples" / f"{commit}.tar.xz").read_bytes())
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", directory], input=packed, check=True)
    return directory


def _anonymous(member):
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return None if Path(member.name).name in _LEFT_OUT else member


def write_sample(name):
    commit, _, part = name.partition("-")
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        store_with(commit, directory, part or "sample")
        with tarfile.open(HERE / "samples" / f"{name}.tar.xz", "x:xz") as archive:
            for path in sorted(Path(directory).iterdir()):
                archive.add(path, path.name, filter=_anonymous)


if __name__ == "__main__":
    write_sample(sys.argv[1])
