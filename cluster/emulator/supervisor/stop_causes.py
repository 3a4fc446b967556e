"""Finds out when a cluster must stop: after a signal, the end of its launcher, or the loss of its files.

The *launcher* is the program that started the supervisor. It holds the other end of the *lifeline*, so that descriptor
reaches end of file when the launcher ends.
"""

import os
import signal
from collections.abc import Container, Mapping
from pathlib import Path

from cluster.common.files.known import STOPPING
from cluster.common.files.paths import DATA_LOCK_FILE, DOWN_FILE, LOCK_FILE
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.run_files import RunFiles
from cluster.emulator.supervisor.startup import STOP_SIGNALS
from node.console import say


class StopCauses:
    """Each check returns the reason to stop, or an empty string. Main thread."""

    def __init__(
        self, spec: ClusterSpec, run_dir: Path, signal_pipe: int, lifeline: int | None
    ) -> None:
        """`signal_pipe` comes from `catch_signals`. The launcher holds the other end of `lifeline`."""
        self._run_dir = run_dir
        self._locks = (run_dir / LOCK_FILE, spec.data_dir / DATA_LOCK_FILE)
        self._run_files = RunFiles(run_dir, spec.apis)
        self._signal_pipe = signal_pipe
        self._lifeline = lifeline

    @property
    def descriptors(self) -> set[int]:
        """The descriptors that the poller must wait for."""
        if self._lifeline is None:
            return {self._signal_pipe}
        return {self._signal_pipe, self._lifeline}

    def read_signals(self, ready: Container[object]) -> set[int]:
        """Return the numbers of all signals that have arrived, SIGCHLD among them. `ready` is the poller's result."""
        if self._signal_pipe not in ready:
            return set()
        return set(os.read(self._signal_pipe, 1 << 16))  # each signal is one byte

    def check_signals(self, signals: set[int]) -> str:
        """Return the reason to stop if a stop signal has arrived.

        `raftdeck down` writes its reason into a file before it sends the signal. Without that file, name the signal.
        """
        if not (stops := signals & STOP_SIGNALS):
            return ""
        try:
            reason = (self._run_dir / DOWN_FILE).read_text("utf-8", errors="replace")
        except OSError:
            reason = ""
        return reason or f"it got {signal.Signals(min(stops)).name}"

    def check_lifeline(self, ready: Container[object]) -> str:
        """Return a reason to stop if the launcher has ended.

        If the launcher sends a byte instead (`LocalCluster.detach`), the cluster runs on without it.
        """
        lifeline = self._lifeline
        if lifeline is None or lifeline not in ready:
            return ""
        self._lifeline = None  # in both cases, there is nothing more to wait for
        return "" if os.read(lifeline, 1) else "the program that started it has ended"

    def check_files(self, processes: Mapping[int, NodeProcess]) -> str:
        """Return a reason to stop if files were removed that commands need to find and reach the cluster."""
        if not any(path.exists() for path in self._locks):
            return "its data directory and its run directory were removed"
        if loss := self._run_files.loss(processes):
            say(STOPPING + loss)
        return loss or ""
