"""The processes that a benchmark starts."""

import os
import signal

import pytest

from cluster.bench.children import run_python

CLEANS_UP = """
import os, pathlib, signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(pathlib.Path(sys.argv[1]).touch()))
os.write(1, bytes(1 << 20))  # this returns when the caller reads
os.kill(int(sys.argv[2]), signal.SIGUSR1)
while True:
    signal.pause()
"""


def test_an_interrupted_child_may_clean_up(tmp_path):
    handler = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_python("-c", CLEANS_UP, str(tmp_path / "cleaned"), str(os.getpid()))
    finally:
        signal.signal(signal.SIGUSR1, handler)
    assert (tmp_path / "cleaned").exists()
