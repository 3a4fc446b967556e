"""mypy checks the hooks of a kind that does not come with raftdeck."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

TOY = (ROOT / "tests/cluster/kinds/toy/raftdeck_kind_toy.py").read_text(encoding="utf-8")
HOOKS = TOY[: TOY.index("def serve")]
MISTAKES = {
    "lacks_a_hook": ("def injector_class", "def injector", 'abstract attribute "injector_class"'),
    "wrong_signature": (
        "injector_class(self)",
        "injector_class(self, node: int)",
        'Signature of "injector_class" incompatible',
    ),
    "no_hooks": ("    load_hooks=load_hooks,\n", "", 'Missing named argument "load_hooks"'),
}


@pytest.mark.long(10)
def test_mypy_accepts_the_toy_and_reports_each_mistake_in_its_hooks(tmp_path):
    (tmp_path / "correct.py").write_text(HOOKS, encoding="utf-8")
    for name, (correct, wrong, _) in MISTAKES.items():
        (tmp_path / f"{name}.py").write_text(HOOKS.replace(correct, wrong), encoding="utf-8")
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    command = [sys.executable, "-m", "mypy", "--strict", "--config-file=", "."]
    done = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    errors = done.stdout.splitlines()
    for name, (_, _, message) in MISTAKES.items():
        assert any(line.startswith(name) and message in line for line in errors), done.stdout
    assert "correct.py" not in done.stdout
