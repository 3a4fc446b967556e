"""Workers never import from the working directory."""

import pytest

from tests.support.commands import run_raftdeck

SCENARIO = """\
title = "Nothing happens."
seconds = 1
cluster = { nodes = 1 }
workload = { kind = "register", rate = 40 }
"""


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    "line", ["sim run --seeds 2", "test calm.toml --simulated --seed 1 --repeat 2"]
)
def test_a_users_file_named_like_a_module_of_python_is_not_run(home, line):
    (home / "calm.toml").write_text(SCENARIO)
    for name in ("signal", "multiprocessing", "pickle"):
        (home / f"{name}.py").write_text(f"open({str(home / 'was-run')!r}, 'w').close()\n")
    done = run_raftdeck(*line.split(), "--jobs", 2, cwd=home)
    assert not (home / "was-run").exists()
    assert done.returncode in (0, 3), done.stderr
