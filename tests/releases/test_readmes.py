"""The commands and the Python example of each release's README run unchanged on the present code.

They must end with the exit code that they had. What they print for people may differ.
"""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.system.paths import default_data_dir
from tests.releases.history import RELEASES, ROOT, git
from tests.repo.pages import Block, Command, steps_of

pytestmark = pytest.mark.long(100)

SYNOPSIS = Command("raftdeck dash [CLUSTER]")
COMMANDS_MIN = {"b5828a6": 11, "c2ccc13": 11, "3b16d36": 11, "3d4768f": 11}
EXAMPLE_DATA = Path("/tmp/mine")
"""The first README's example keeps its data here."""


def steps_in(release):
    try:
        readme = git("show", f"{release}:README.md").decode()
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"no git history with the release {release} in this checkout")
    steps = list(steps_of(readme))
    if SYNOPSIS in steps:  # it stands before the command that starts a cluster
        steps.remove(SYNOPSIS)
        up = next(at for at, step in enumerate(steps) if step.line.startswith("raftdeck up "))
        steps[up + 1 : up + 1] = [Command("raftdeck dash"), Command("raftdeck dash deck")]
    return steps


@pytest.mark.parametrize("release", RELEASES)
def test_the_commands_of_a_readme_run(release, person):
    commands = [step for step in steps_in(release) if isinstance(step, Command) and step.is_run]
    assert len(commands) >= COMMANDS_MIN.get(release, 13)
    (person.checkout / "DATA_DIR").symlink_to(default_data_dir("deck"))
    shutil.rmtree(person.checkout / "scripts")
    (person.checkout / "scripts").symlink_to(ROOT / "scripts")  # a copy would install anew
    for step in steps_in(release):
        if isinstance(step, Block) and step.file:
            person.uses(step)
    for command in commands:
        if command.bare == "scripts/workshop":
            person.terminal.press(command.line + "\n")
            person.terminal.await_that(lambda: b"q: quit> " in person.terminal.raw, "the question")
            person.types("q")
            assert int(person.types("echo $?")) == 0
        else:
            person.runs(replace(command, output=()))


@pytest.mark.long(30)
@pytest.mark.parametrize("release", RELEASES[:3])
def test_the_example_of_a_readme_runs(release, person):
    """Later READMEs save their example as a file, which one of their commands runs."""
    (example,) = [step for step in steps_in(release) if isinstance(step, Block) and not step.file]
    is_outside = str(EXAMPLE_DATA) in example.text
    assert not (is_outside and EXAMPLE_DATA.exists()), f"the example needs {EXAMPLE_DATA}; move it"
    try:
        person.uses(example)
    finally:
        if is_outside:
            shutil.rmtree(EXAMPLE_DATA, ignore_errors=True)
