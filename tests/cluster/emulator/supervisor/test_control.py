"""A connection that a program forgets to close must not hang the garbage collector."""

import subprocess
import sys

import pytest

from cluster.emulator.supervisor.children.environment import module_environment

FORGETS = """
import gc, os, types
from pathlib import Path
from cluster.client.dlog.coordinators import _LEASED, Ids
from cluster.emulator.supervisor.control import Control, FrameStream

def connected_ids():
    leased = types.SimpleNamespace(key=_LEASED + b"1", value=b"ipc://nobody")
    ids = Ids(types.SimpleNamespace(scan=lambda _: [leased]))
    ids._connect()
    return ids

for make in (lambda: Control(Path.cwd()), lambda: FrameStream(Path.cwd()), connected_ids):
    cycle = [make()]
    cycle.append(cycle)
    del cycle
    if not (child := os.fork()):
        gc.collect()
        os._exit(0)
    gc.collect()
    assert os.waitpid(child, 0)[1] == 0
    left_open_at_exit = make()
"""


@pytest.mark.long(1, core=True)
def test_a_forgotten_connection_in_a_reference_cycle_is_collected(tmp_path):
    command = [sys.executable, "-P", "-c", FORGETS]
    subprocess.run(command, cwd=tmp_path, env=module_environment(), timeout=60, check=True)
