"""No rule of raftdeck fails one of the correct programs."""

import os
import subprocess
import sysconfig

import pytest

from tests.planted.correct_programs import CORRECT

pytestmark = [
    pytest.mark.linux,
    pytest.mark.process,
    pytest.mark.long(3, core=["optional-backup", "probed-cache", "small-files"]),
]


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_program_passes(name, home, monkeypatch):
    (work := home / "work").mkdir()
    monkeypatch.chdir(work)
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)
    for file, text in CORRECT[name].files.items():
        (work / file).write_text(text)
        (work / file).chmod(0o755 if text.startswith("#!") else 0o644)
    runs = [  # also after a failure, because the last line may stop a cluster
        subprocess.run(line, shell=True, input="", capture_output=True, text=True, check=False)
        for line in CORRECT[name].lines
    ]
    for run in runs:
        assert run.returncode == 0, f"{run.args}\n{run.stdout}{run.stderr}"
