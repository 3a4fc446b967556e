"""The *sidecars*: the processes that run beside the nodes and gateways.

They are the archiver, the exporter of metrics, the services, and the workload for a user's program.
Their output goes into the supervisor's log. Each calls `control.report_start`, for which `up` waits.
"""

import os
import subprocess
import time
from pathlib import Path
from typing import Final

from cluster import plugins
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.child import Child
from cluster.emulator.supervisor.children.forker import Launch
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.events import EventLog

RESTART_S: Final = 2.0
"""Least time between two starts."""


def sidecars_of(
    spec: ClusterSpec, run_dir: Path, events: EventLog, starter: Starter
) -> list[Sidecar]:
    """Return the sidecars that `spec` asks for. Each starts with its first `step`."""
    modules = {}
    if spec.has_archiver:
        modules["the archiver"] = plugins.ARCHIVER
    if spec.metrics:
        modules["the exporter"] = plugins.EXPORTER
    for service in spec.services:
        modules[f"the {service} port"] = plugins.server_of(service)
    if spec.workload:
        modules["the workload"] = plugins.WORKLOAD
    return [
        Sidecar(name, launch_of(module, run_dir), events, starter)
        for name, module in modules.items()
    ]


def launch_of(module: str, run_dir: Path) -> Launch:
    """Return how a sidecar starts: with the supervisor's stdin (0) and stdout (1), and its stderr in a pipe."""
    return Launch(
        module, arguments=(str(run_dir), str(os.getpid())), streams=(0, 1, subprocess.PIPE)
    )


class Sidecar:
    """Keeps one process running."""

    def __init__(self, name: str, launch: Launch, events: EventLog, starter: Starter) -> None:
        self.name = name
        self._launch = launch
        self._events = events
        self._starter = starter
        self._process: Child | None = None
        self._start_at = 0.0
        """The earliest time for the next start, on the monotonic clock."""
        self.failure = ""
        """Why its last process has failed, if it has."""
        self.has_started = False
        """Whether any of its processes has reported its start."""

    def note_start(self, pid: int | None) -> None:
        """Record that the process `pid` has reported its start, if it is this sidecar's."""
        if self._process is not None and self._process.pid == pid:
            self.has_started = True

    def step(self) -> None:
        """If the process has ended, add an event. Start a new process, at most once every `RESTART_S`."""
        process = self._process
        if process is not None and process.returncode is not None:
            self._process = None
            text = f"{self.name} {process.describe_end()}"
            self.failure = text if process.has_failed else ""
            self._events.add("gateway", f"{text}; restarting it", cause="system")
        if self._process is None and time.monotonic() >= self._start_at:
            self._start_at = time.monotonic() + RESTART_S
            try:
                self._process = self._starter.start(self._launch)
            except OSError as error:
                self.failure = f"{self.name} cannot start: {error.strerror}"
                self._events.add("gateway", self.failure, cause="system")

    def close(self) -> None:
        """Kill the process."""
        if self._process is not None:
            self._process.end()
