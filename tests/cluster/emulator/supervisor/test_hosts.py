"""Runs each test of `on_raylets.py` with a Ray of its own, in namespaces that have no route outside."""

import sys
from subprocess import PIPE

import pytest

from tests.cluster.emulator.supervisor import on_raylets
from tests.cluster.emulator.supervisor.namespaces import run_isolated
from tests.cluster.emulator.supervisor.raylets import Raylets
from tests.support.paths import ROOT

pytestmark = pytest.mark.linux


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.alone  # Ray gives up on a host that is starved
@pytest.mark.parametrize("name", [name for name in vars(on_raylets) if name.startswith("test_")])
@pytest.mark.needs("ray")
def test_on_ray(name, tmp_path):
    words = [
        "-q",
        "--long=all",
        f"--basetemp={tmp_path}/in",
        f"{on_raylets.__file__}::{name}",
    ]
    done = run_isolated(sys.executable, "-m", "pytest", *words, cwd=ROOT, stdout=PIPE, text=True)
    print(done.stdout)
    assert done.returncode == 0
    assert "skipped" not in done.stdout.splitlines()[-1]


def test_raylets_are_refused_in_the_network_of_the_machine(tmp_path):
    with pytest.raises(RuntimeError, match="empty network namespace"):
        Raylets(tmp_path)
