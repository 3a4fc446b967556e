"""Installs a commit or the working tree in a virtual environment of its own, without a network.

The environment borrows the libraries of the running Python through a path file. Python does not read the path files
of a borrowed directory, so the editable checkout stays invisible, also to a child that drops `PYTHONPATH`.
"""

import os
import subprocess
import sysconfig
import venv
from pathlib import Path
from typing import NamedTuple

from tests.releases.history import ROOT, git, skip_without
from tests.support.children import child_process

TREE = "working-tree"
HANG_S = 900
_ORIGINS = """
from importlib.util import find_spec
for name in "wal node cluster dashboard raftdeck raftdeck_entry".split():
    print(find_spec(name).origin)
"""


class Side(NamedTuple):
    name: str
    source: Path
    prefix: Path

    def run(self, line, directory, stdin=""):
        """Run a shell line, in which `raftdeck` and `python` are those of this side."""
        environment = {
            k: v for k, v in os.environ.items() if not k.startswith(("PYTHON", "PYTEST"))
        }
        path = [str(self.prefix / "bin"), os.environ["PATH"], sysconfig.get_path("scripts")]
        environment |= {"PATH": os.pathsep.join(path), "PYTHONHASHSEED": "0"}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = ["sh", "-c", f"exec {line}"]
        with child_process(command, cwd=directory, env=environment, text=True, **pipes) as child:
            out, err = child.communicate(stdin, HANG_S)
        return subprocess.CompletedProcess(line, child.returncode, out, err)


def install(commit, directory):
    """Build the wheel of a commit, or of `TREE`, and install it below a directory."""
    source, prefix, name = ROOT, directory.resolve() / "venv", TREE
    if commit != TREE:
        skip_without(commit)
        source, name = directory / "source", git("rev-parse", f"{commit}^{{commit}}").decode()[:7]
        source.mkdir(parents=True)
        files = git("archive", commit, ":!tests")
        subprocess.run(["tar", "-x", "-C", source], input=files, check=True)
    venv.create(prefix, symlinks=True)
    (packages,) = prefix.glob("lib/*/site-packages")
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib") + "\n")
    side = Side(name, source, prefix)
    options = (
        "--no-index --no-deps --no-build-isolation --no-compile --no-cache-dir --ignore-installed"
    )
    built = side.run(f"python -I -m pip --isolated install {options} .", source)
    assert built.returncode == 0, built.stderr
    origins = side.run("python -I -", directory, _ORIGINS).stdout.splitlines()
    assert [Path(x).parent.parent for x in origins] == [packages] * 6, origins
    return side


def write_files(files, directory):
    for name, text in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        if text.startswith("#!"):
            path.chmod(0o755)
