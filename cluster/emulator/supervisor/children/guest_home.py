"""The process backend for a user's program or a real server, which runs as the child of a wrapper.

Signals go to both the wrapper and the program. Resource limits apply only to the program. The *family* is all
descendants of the wrapper: the program, its children, and the tracer that watches their files.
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
    """A `LocalBackend` whose process is a wrapper, such as `cluster.kinds.program.host`.

    When the wrapper ends, the program is killed.
    """

    def __init__(
        self, config: NodeConfig, module: str, paths: tuple[str, ...], starter: Starter
    ) -> None:
        super().__init__(config, module, paths, starter)
        self._starts = 0

    @override
    def spawn(self) -> None:
        """Start the wrapper, tell it which start of the node this is, and begin to track its descendants."""
        self._starts += 1
        options = {**self._config.entry_options, "start": self._starts}
        self._config = replace(self._config, entry_options=options)
        earlier_pids = psutil.pids()  # none of these is a descendant, so `Family` can skip them
        super().spawn()
        assert self.pid is not None
        self._family = Family(self.pid, earlier_pids)
        self._members: dict[int, psutil.Process] = {}
        self._program_cpu_percent: float | None = None
        self._program_rss_bytes: int | None = None
        self._program_measured_at = 0.0

    @override
    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the wrapper and its descendants. SIGTERM goes only to the wrapper, which passes it on."""
        if self.pid is None:
            return
        if number == signal.SIGKILL:
            self._family.members()  # list them now: after the kill they have another parent
        super().signal(number)
        if number != signal.SIGTERM:
            # This signals whole process groups. None is the supervisor's, because the wrapper has its own session.
            self._family.signal(number)

    @override
    def reap(self) -> int | None:
        """If the wrapper has ended, kill the descendants that it left behind, and return its exit code once."""
        if (code := super().reap()) is not None:
            self._family.signal(signal.SIGKILL)
        return code

    @override
    def limit(self, kind: int, soft: int | None) -> None:
        """Set a soft limit of the program's processes. None restores the limit that the wrapper has.

        For descriptors, the value of `soft` is ignored, because a small program would never reach a fixed limit.
        Each process gets a limit at which it cannot open another file.
        """
        if self.pid is None:
            return
        wrapper_limit = set_soft_limit(self.pid, kind)  # without a value, this only reads
        for pid in self._of_program(self._family.members()):
            with contextlib.suppress(ProcessLookupError, FileNotFoundError, PermissionError):
                if soft is None:
                    set_soft_limit(pid, kind, wrapper_limit)
                elif kind == resource.RLIMIT_NOFILE:
                    set_soft_limit(pid, kind, first_free_descriptor(pid))
                else:
                    set_soft_limit(pid, kind, soft)

    @override
    def usage(self) -> Usage | None:
        """Return whether the wrapper is frozen, and the program's CPU and memory use; None if the wrapper has ended."""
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
        # psutil's first CPU reading of a process is a meaningless 0.
        self._program_cpu_percent = cpu_percent if previous else None
        self._program_rss_bytes = rss_bytes or None

    def _of_program(self, pids: set[int]) -> Iterator[int]:
        """Yield the pids of the program. That leaves out the tracer, which is in the wrapper's process group."""
        for pid in pids:
            try:
                group = os.getpgid(pid)
            except ProcessLookupError:
                continue
            if group != self.pid:
                yield pid

    @override
    def _remove_sockets(self) -> None:
        """Keep the sockets: they tell the other wrappers that this node has started before.

        A new wrapper replaces its own sockets.
        """
