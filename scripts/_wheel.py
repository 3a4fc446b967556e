"""Tests the wheel: builds it, installs it into a clean environment, and runs it there.

The normal installation puts the whole checkout on `sys.path`. So it cannot show that a module is
missing in the wheel, that a dependency is not declared, or that a module's name lacks the wheel's prefix. The
clean environment first contains only the wheel and its declared dependencies. Then the main uses run in a project
that has its own modules `cluster`, `node`, `wal` and `dashboard`.
"""

import os
import re
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from scripts import _build, _setup

COMMAND_SECONDS_MAX = 600  # the slowest command, mypy, takes 20 s

# Prints the names that raftdeck's declared dependencies come to on this machine, one a line.
_CLOSURE = """
from importlib.metadata import requires
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
found, queue = set(), ["raftdeck"]
while queue:
    for text in requires(queue.pop()) or ():
        requirement = Requirement(text)
        name = canonicalize_name(requirement.name)
        if name not in found and (
            requirement.marker is None or requirement.marker.evaluate({"extra": ""})
        ):
            found.add(name)
            queue.append(name)
print("\\n".join(sorted(found)))
"""

_README_COMMAND = re.compile(r"^\$ ((?:raftdeck (?!dash)|pytest ).*)", re.M)
"""The dashboard needs a terminal, and the README's other commands need a checkout."""
_TOY = _setup.ROOT / "tests/cluster/kinds/toy/raftdeck_kind_toy.py"
_WITH_TOY = """
import cluster, dashboard, node, wal
from pathlib import Path
from raftdeck import ClusterSpec, LocalCluster
with LocalCluster.launch(ClusterSpec("toy", Path("toy"), nodes=1, kind_name="toy")) as toys:
    toys.wait_ready()
assert cluster.IS_MINE and dashboard.IS_MINE and node.IS_MINE and wal.IS_MINE
"""
_USES = (
    "python with_toy.py",
    "raftdeck lesson --copy reference",
    "raftdeck sim run --bin ./reference_raft.py --nodes 3 --seeds 1 --jobs 1",
    "raftdeck crash-test --setup 'echo old > f' -- sh -c 'echo new > t; sync t; mv t f; sync .'",
)


def checks() -> Iterator[tuple[str, str]]:
    """Yield each check with its error message, which is empty if it passed."""
    with tempfile.TemporaryDirectory(prefix="raftdeck-wheel-") as directory:
        home = Path(directory).resolve()
        failure, _ = _python("-m", "build", "--wheel", "--no-isolation", "-o", str(home), ".")
        yield "build the wheel", failure
        if failure:
            return
        wheel = next(home.glob("*.whl"))
        yield (
            "the wheel holds only the package raftdeck",
            _foreign_contents(wheel),
        )
        environment = home / "venv"
        failure = _install(wheel, environment)
        yield "install it into a clean environment", failure
        if not failure:
            yield from _smoke(environment)
            yield from _uses(environment)


def _foreign_contents(wheel: Path) -> str:
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    tops = {name.split("/")[0] for name in names}
    metadata = {top for top in tops if top.endswith(".dist-info")}
    if tops - metadata != {"raftdeck"}:
        return f"top-level names are {sorted(tops - metadata)}"
    return "" if "raftdeck/py.typed" in names else "py.typed is missing"


def _install(wheel: Path, environment: Path) -> str:
    failure, names = _python("-c", _CLOSURE)
    if failure:
        return failure
    uv = _setup.find_uv()
    try:
        _setup.make_environment(environment)
        _setup.install_locked(environment, [*_setup.BUILD_BACKENDS, *names.split()], uv)
        unwanted = [name for name in _setup.BUILD_BACKENDS if name not in names.split()]
        _setup.uninstall(environment, unwanted, uv)
        _setup.install(environment, [str(wheel)], uv)
    except _setup.SetupError as error:
        return str(error)
    return ""


def _smoke(environment: Path) -> Iterator[tuple[str, str]]:
    python = _setup.interpreter_of(environment)
    raftdeck = str(environment / "bin" / "raftdeck")
    for name, command in {
        "from raftdeck import *": [str(python), "-I", "-c", "from raftdeck import *"],
        "python -m raftdeck --help": [str(python), "-I", "-m", "raftdeck", "--help"],
        "raftdeck --help": [raftdeck, "--help"],
        "raftdeck docs tutorial": [raftdeck, "docs", "tutorial"],
        "raftdeck doctor": [raftdeck, "doctor"],
    }.items():
        failure, _ = run(command, environment.parent, environment)
        yield name, failure


def _uses(environment: Path) -> Iterator[tuple[str, str]]:
    """Run the README, the manual's Python examples and `_USES` as a user with a home of their own."""
    home, readme = environment.parent, (_setup.ROOT / "README.md").read_text("utf-8")
    try:
        _setup.install_locked(environment, _setup.packages_for([]), _setup.find_uv())
    except _setup.SetupError as error:
        yield "install pytest and the README's extras", str(error)
        return
    project = _make_project(home / "project", readme)
    (home / "run").mkdir(0o700)
    own = {"HOME": home, "XDG_RUNTIME_DIR": home / "run", "XDG_STATE_HOME": home / "state"}
    # With PYTHONPATH, the user's modules come first in every child process too.
    shell = ["env", *(f"{x}={y}" for x, y in own.items()), f"PYTHONPATH={project}", "sh", "-c"]
    examples = [f"python examples/{path.name}" for path in sorted(project.glob("examples/*.py"))]
    try:
        for line in (*_README_COMMAND.findall(readme), *examples, *_USES):
            name = line.partition(" #")[0].strip()
            if wanted := re.search(r" # exit code (\d+)$", line):
                line = f"{name}; test $? = {wanted[1]}"  # noqa: PLW2901
            yield f"on the wheel: {name}", run([*shell, line], project, environment)[0]
    finally:
        run([*shell, "raftdeck down"], project, environment)


def _make_project(project: Path, readme: str) -> Path:
    shutil.copytree(_setup.ROOT / "docs/examples/python", project / "examples")
    for name in _build.PACKAGES:
        (project / f"{name}.py").write_text("IS_MINE = True\n", "utf-8")
    for name, text in re.findall(r"`(\w+\.py)`:\n\n```python\n(.*?)```", readme, re.S):
        (project / name).write_text(text, "utf-8")
    (project / _TOY.name).write_text(_build.with_prefix(_TOY.read_text("utf-8")), "utf-8")
    (project / "with_toy.py").write_text(_WITH_TOY, "utf-8")
    return project


def _python(*arguments: str) -> tuple[str, str]:
    python = str(_setup.interpreter_of(_setup.VENV))
    return run([python, *arguments], _setup.ROOT, _setup.VENV)


def run(command: list[str], directory: Path, environment: Path) -> tuple[str, str]:
    """Run a command. Return its error message, empty if the exit code is 0, and its standard output."""
    variables = _setup.child_environment(environment)
    try:
        answer = subprocess.run(
            command,
            cwd=directory,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error), ""
    if answer.returncode == 0:
        return "", answer.stdout
    output = (answer.stdout + answer.stderr).strip()
    return f"exit {answer.returncode}{os.linesep}{output}", answer.stdout
