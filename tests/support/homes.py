"""Runtime, state and settings directories of a test's own, with short socket paths."""

import os
import shutil
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import wait_until


@contextmanager
def fresh_home():
    """Point raftdeck at fresh directories, and look for survivors afterwards.

    Whatever a test leaves alive is killed after it, and named as a failure: every process of a
    cluster has the runtime directory on its command line.
    """
    root = Path(tempfile.mkdtemp(prefix="rd-"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_RUNTIME_DIR", str(root))
        patch.setenv("XDG_STATE_HOME", str(root / "state"))
        patch.setenv("XDG_CONFIG_HOME", str(root / "config"))
        for name in [name for name in os.environ if name.startswith("RAFTDECK_")]:
            patch.delenv(name)
        try:
            yield root
        finally:
            ended = wait_until(lambda: not processes_naming(str(root)), 10)
            survivors = [] if ended else processes_naming(str(root))
            for pid in survivors:
                with suppress(psutil.NoSuchProcess):
                    psutil.Process(pid).kill()
            wrong = wrong_answers(root)
            shutil.rmtree(root, ignore_errors=True)
        assert not survivors, f"the test left processes behind: {survivors}"
        assert not wrong, wrong


def wrong_answers(root):
    """Return what the Kafka ports below a directory have logged about errors that Kafka does not give."""
    lines = []
    for log in root.rglob("supervisor.log*"):
        if log.is_file():
            with suppress(PermissionError):
                lines += log.read_bytes().splitlines()
    return [line for line in lines if b"Kafka never answers" in line]


def processes_naming(text):
    """Return the living processes that name a text on their command line."""
    found = []
    for pid in psutil.pids():
        with suppress(psutil.Error):
            if pid != os.getpid() and text in " ".join(psutil.Process(pid).cmdline()):
                found.append(pid)
    return found
