"""The process of a gateway (`cluster.gateway`). Its output goes into the supervisor's log."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from cluster.gateway.endpoints import Api
from cluster.supervisor.events import EventLog
from cluster.supervisor.processes import module_environment

RESTART_S: Final = 2.0
"""Least time between two starts."""


class GatewayProcess:
    """Keeps one gateway running."""

    def __init__(self, run_dir: Path, events: EventLog, api: Api) -> None:
        self._arguments = ["-P", "-m", f"cluster.{api}.gateway", str(run_dir), str(os.getpid())]
        self._events, self._api = events, api
        self._process: subprocess.Popen[bytes] | None = None
        self._start_at = 0.0

    def step(self) -> None:
        """Start the gateway if it does not run."""
        if self._process is not None and (code := self._process.poll()) is not None:
            self._process = None
            self._tell(f"ended with {code}, and starts again; see supervisor.log")
        if self._process is None and time.monotonic() >= self._start_at:
            self._start_at = time.monotonic() + RESTART_S
            environment = {"GRPC_VERBOSITY": "NONE", **module_environment()}
            try:
                self._process = subprocess.Popen(
                    [sys.executable, *self._arguments], env=environment
                )
            except OSError as error:
                self._tell(f"cannot start: {error.strerror}")

    def close(self) -> None:
        """End the gateway."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _tell(self, text: str) -> None:
        self._events.add("gateway", f"the {self._api} gateway {text}", cause="system")
