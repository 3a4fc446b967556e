"""A cluster of real servers or of a user's program runs without `cluster.testing`, in all of its processes."""

import os

import pytest

from tests.support.commands import run_raftdeck
from tests.support.puppets import PUPPET
from tests.support.servers import toy_recipe

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]

RECORD_IMPORTS = """
import sys

class Recorder:
    def find_spec(self, name, path, target=None):
        if name.startswith("cluster."):
            with open({log!r}, "a") as log:
                log.write(name + "\\n")

sys.meta_path.insert(0, Recorder())
"""


def modules_loaded_by_up(home, *options):
    """Return the modules of `cluster` that the command, the supervisor and the node wrappers import."""
    site, log = home / "site", home / "imports.log"
    site.mkdir()
    (site / "sitecustomize.py").write_text(RECORD_IMPORTS.format(log=str(log)))
    environment = os.environ | {"PYTHONPATH": str(site)}
    try:
        done = run_raftdeck("up", "-d", "-n", 1, "--data", home / "data", *options, env=environment)
        assert done.returncode == 0, done.stderr
        done = run_raftdeck("node", "restart", "all")
        assert done.returncode == 0, done.stderr
    finally:
        run_raftdeck("down")
    return set(log.read_text().split())


def test_up_with_a_server_loads_no_test_code(home):
    loaded = modules_loaded_by_up(home, "--server", toy_recipe(home))
    assert {"cluster.kinds.server.supervision", "cluster.kinds.server.host.host"} <= loaded
    assert {name for name in loaded if name.startswith("cluster.testing")} == set()


def test_up_with_a_program_loads_no_test_code(home):
    loaded = modules_loaded_by_up(home, "--bin", PUPPET[0], "--", *PUPPET[1:])
    assert {"cluster.kinds.program.services", "cluster.kinds.program.host"} <= loaded
    assert {name for name in loaded if name.startswith("cluster.testing")} == set()
