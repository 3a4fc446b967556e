"""The process backend for a user's program or a real server, which runs as the child of a wrapper.

Signals go to both the wrapper and the program. Resource limits apply only to the program.
"""

import contextlib
import os
import resource
import signal
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import override

import psutil

from cluster.emulator.supervisor.children.process_backend import (
    MEASURE_INTERVAL_S,
    LocalBackend,
    Usage,
)
from cluster.emulator.supervisor.children.starter import Starter
from node.config import NodeConfig
from node.system.family import Family
from node.system.processes import first_free_descriptor, set_soft_limit


class GuestHome(LocalBackend):
    """A `LocalBackend` whose process is a wrapper, such as `cluster.kinds.program.host`. Its end kills the program."""

    def __init__(
        self, config: NodeConfig, module: str, paths: tuple[str, ...], starter: Starter
    ) -> None:
        super().__init__(config, module, paths, starter)
        self._starts = 0

    @override
    def spawn(self) -> None:
        """See `ProcessBackend`."""
        self._starts += 1
        options = {**self._config.entry_options, "start": self._starts}
        self._config = replace(self._config, entry_options=options)
        earlier_pids = psutil.pids()
        super().spawn()
        assert self.pid is not None
        self._family = Family(self.pid, earlier_pids)
        self._members: dict[int, psutil.Process] = {}
        self._program_cpu_percent: float | None = None
        self._program_rss_bytes: int | None = None
        self._program_measured_at = 0.0

    @override
    def signal(self, number: signal.Signals) -> None:
        """See `ProcessBackend`. The wrapper itself passes SIGTERM on."""
        if self.pid is None:
            return
        # The wrapper has its own session before it starts the program, so these groups are never ours.
        if number == signal.SIGKILL:
            self._family.members()  # list them now: after the kill they have another parent
        super().signal(number)
        if number != signal.SIGTERM:
            self._family.signal(number)

    @override
    def reap(self) -> int | None:
        """See `ProcessBackend`. It also kills the groups that were too young for the wrapper to know."""
        if (code := super().reap()) is not None:
            self._family.signal(signal.SIGKILL)
        return code

    @override
    def limit(self, kind: int, soft: int | None) -> None:
        """Set a soft limit of the program's processes. None restores the limit that the wrapper has.

        A small program would never reach a fixed limit of descriptors, so it is limited to those that it has open.
        """
        if self.pid is None:
            return
        usual = set_soft_limit(self.pid, kind)  # without a value, this only reads
        for pid in self._of_program(self._family.members()):
            with contextlib.suppress(ProcessLookupError, FileNotFoundError, PermissionError):
                if soft is None:
                    set_soft_limit(pid, kind, usual)
                elif kind == resource.RLIMIT_NOFILE:
                    set_soft_limit(pid, kind, first_free_descriptor(pid))
                else:
                    set_soft_limit(pid, kind, soft)

    @override
    def usage(self) -> Usage | None:
        """See `ProcessBackend`. CPU time and memory are those of the program with its children."""
        wrapper = super().usage()
        if wrapper is None:
            return None
        now = time.monotonic()
        if now >= self._program_measured_at + MEASURE_INTERVAL_S:
            self._program_measured_at = now
            self._measure_program()
        return Usage(wrapper.is_frozen, self._program_cpu_percent, self._program_rss_bytes)

    def _measure_program(self) -> None:
        """Add up the CPU share and the memory of the program's processes."""
        # psutil measures the CPU share since the previous call on the same object, so the objects are reused.
        previous = self._members
        self._members = {}
        cpu_percent = 0.0
        rss_bytes = 0
        for pid in self._of_program(self._family.attached()):
            with contextlib.suppress(psutil.Error):
                member = previous.get(pid) or psutil.Process(pid)
                self._members[pid] = member
                cpu_percent += member.cpu_percent()
                rss_bytes += member.memory_info().rss
        self._program_cpu_percent = cpu_percent if previous else None
        self._program_rss_bytes = rss_bytes or None

    def _of_program(self, pids: set[int]) -> Iterator[int]:
        """Yield the pids that belong to the program. That leaves out the tracer, which is in the wrapper's process group."""
        for pid in pids:
            try:
                group = os.getpgid(pid)
            except ProcessLookupError:
                continue
            if group != self.pid:
                yield pid

    @override
    def _remove_sockets(self) -> None:
        """Keep the sockets, because they tell the other wrappers that this node has started once. A wrapper replaces its own."""
