"""Handles the removal of a supervisor's run directory, for example by a logout or a cleaner of temporary files.

The *run directory* has the sockets and address files through which commands and clients reach a running cluster.
"""

import contextlib
import os
import shlex
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from typing import Final

import psutil

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.paths import control_path, frames_path
from cluster.common.names import NUMBERED
from node.system import cluster_time
from node.system.processes import Process, sees_another
from node.transport.admission import has_socket

_MODULE_SUFFIX: Final = ".supervisor.main"
"""Supervisors from a checkout, from a wheel and of another release must recognise each other."""
PREDECESSOR_S: Final = 15.0


class RunFiles:
    """The files without which no command or client finds the cluster. The supervisor holds the directory open."""

    def __init__(self, run_dir: Path, apis: Iterable[str]) -> None:
        self._run_dir = run_dir
        self._identity = run_dir.stat()
        """Tells our directory from a new one at the same path."""
        self._gateways = [run_dir / f"{api}.json" for api in apis]
        self._seen: set[Path] = set()
        """The files of gateways and nodes that existed at the last check."""

    def loss(self, nodes: Iterable[int]) -> str:
        """Describe the first missing file or directory; "" if none is missing. `nodes` are the current members.

        A missing origin file of the cluster's clock is no loss, because it is written again here.
        """
        run_dir = self._run_dir
        try:
            is_ours = os.path.samestat(self._identity, run_dir.stat())
        except FileNotFoundError, NotADirectoryError:
            is_ours = False
        if not is_ours:
            return f"its run directory {run_dir} was removed"
        if not (run_dir / cluster_time.ORIGIN_FILE).exists():
            with contextlib.suppress(OSError):  # the next check tries again
                cluster_time.publish(run_dir)
        lost = [
            path for path in (control_path(run_dir), frames_path(run_dir)) if not has_socket(path)
        ]
        # A file of a gateway or node may not be written yet, so it is lost only if the last check saw it.
        wanted = {*self._gateways, *(run_dir / f"{NUMBERED(node)}.json" for node in nodes)}
        before = self._seen
        self._seen = {path for path in wanted if path.exists()}
        lost += (before & wanted) - self._seen
        return f"{lost[0]} was removed" if lost else ""


def await_predecessor(run_dir: Path) -> None:
    """Wait for the exit of an earlier supervisor with the same `run_dir`, whose cleanup would remove our files.

    Its lock was removed with its directory, so we find it by its command line. Raises `UnfitEnvironmentError` if it
    does not exit in time.
    """
    for pid in psutil.pids():
        with contextlib.suppress(psutil.Error, ProcessLookupError):
            words = (other := psutil.Process(pid)).cmdline()
            options = dict(pairwise(words))  # maps each flag to the word after it
            is_supervisor = options.get("-m", "").endswith(_MODULE_SUFFIX)
            if not is_supervisor or options.get("--run-dir") != str(run_dir):
                continue
            if sees_another(pid, run_dir):
                continue  # it runs in a container
            # This process matches too, and so may its parent or a child. None of them is a predecessor.
            is_related = os.getpid() in (pid, other.ppid()) or pid == os.getppid()
            if not is_related and not Process(pid).wait(PREDECESSOR_S):
                raise UnfitEnvironmentError(
                    f"an earlier cluster {run_dir.name!r} (supervisor pid {pid}) has lost its run directory; end it"
                    f" with: raftdeck down --cluster {shlex.quote(options.get('--data-dir', ''))}, or use another --name"
                )
