"""What the pytest plugin does to a user's run of pytest."""

import os
import subprocess
import sys

import pytest

from scripts._build import with_prefix
from tests.support.paths import ROOT

TEST = """
import raftdeck.early, raftdeck.late

def test_loaders():
    import test_it
    loaders = [type(x.__loader__).__name__ for x in (raftdeck.early, raftdeck.late, test_it)]
    assert loaders == ["SourceFileLoader", "SourceFileLoader", "AssertionRewritingHook"]
"""


@pytest.mark.process
def test_pytest_rewrites_the_users_tests_but_not_the_modules_beside_the_plugin(tmp_path):
    files = {
        "site/raftdeck/__init__.py": "",
        "site/raftdeck/_plugin.py": with_prefix((ROOT / "dashboard/public/_plugin.py").read_text()),
        "site/raftdeck/early.py": "",
        "site/raftdeck/late.py": "",
        "site/as_in_a_wheel.py": "import pytest; pytest.register_assert_rewrite('raftdeck')",
        "conftest.py": "import raftdeck.early",
        "test_it.py": TEST,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    plugins = ["-p", "as_in_a_wheel", "-p", "raftdeck._plugin"]
    variables = {"PYTHONPATH": str(tmp_path / "site"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "test_it.py"],
        cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert "1 passed" in done.stdout, done.stdout + done.stderr
