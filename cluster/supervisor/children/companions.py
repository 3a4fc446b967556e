"""The processes beside the nodes: gateways, the archiver, the exporter of metrics, and the workload of guests.

Their output goes into the supervisor's log.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from typing import Final

from cluster.spec import ClusterSpec
from cluster.supervisor.children.forker import Launch
from cluster.supervisor.children.starter import Child, Starter
from cluster.supervisor.events import EventLog

RESTART_S: Final = 2.0
"""Least time between two starts."""
_END_LOOK_S: Final = 0.002


def companions_of(
    spec: ClusterSpec, run_dir: Path, events: EventLog, starter: Starter
) -> list[Companion]:
    """Return the processes that a cluster shall have, without the gateways (`cluster.supervisor.children.ports`)."""
    modules = {"the archiver": "cluster.analytics.main"} if spec.has_archiver else {}
    modules |= {"the exporter": "cluster.gateways.metrics.exporter"} if spec.metrics else {}
    modules |= {"the workload": "cluster.chaos.guests.load"} if spec.workload else {}
    return [
        Companion(name, launch_of(module, run_dir), events, starter)
        for name, module in modules.items()
    ]


def launch_of(module: str, run_dir: Path, stdin: int = 0) -> Launch:
    """Return how a companion is started."""
    variables = {"GRPC_VERBOSITY": os.environ.get("GRPC_VERBOSITY", "NONE")}
    return Launch(module, (str(run_dir), str(os.getpid())), (stdin, 1, 2), variables=variables)


class Companion:
    """Keeps one process running."""

    def __init__(self, name: str, launch: Launch, events: EventLog, starter: Starter) -> None:
        self._name, self._launch, self._events, self._starter = name, launch, events, starter
        self._process: Child | None = None
        self._start_at = 0.0

    def step(self) -> None:
        """Start the process if it does not run."""
        if self._process is not None and (code := self._process.poll()) is not None:
            self._process = None
            self._tell(f"ended with {code}, and starts again; see supervisor.log")
        if self._process is None and time.monotonic() >= self._start_at:
            self._start_at = time.monotonic() + RESTART_S
            try:
                self._process = self._starter.start(self._launch)
            except OSError as error:
                self._tell(f"cannot start: {error.strerror}")

    def close(self, timeout_s: float = 0) -> None:
        """Kill the process, unless it ends by itself in this time."""
        deadline = time.monotonic() + timeout_s
        while self._process is not None and self._process.poll() is None:
            if time.monotonic() >= deadline:
                os.kill(self._process.pid, signal.SIGKILL)
            time.sleep(_END_LOOK_S)

    def _tell(self, text: str) -> None:
        self._events.add("gateway", f"{self._name} {text}", cause="system")
