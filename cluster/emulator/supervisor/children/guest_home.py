"""The home of a user's program or a real server: signals strike host and program together, and limits the program alone."""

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
    """Its process is the host (`cluster.external.maelstrom.host`). The end of the host kills the program."""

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
        strangers = psutil.pids()
        super().spawn()
        assert self.pid is not None
        self._family = Family(self.pid, strangers)
        self._members: dict[int, psutil.Process] = {}
        self._used: tuple[float | None, int | None] = None, None
        self._used_at = 0.0

    @override
    def signal(self, number: signal.Signals) -> None:
        """See `ProcessBackend`. The host itself passes SIGTERM on."""
        if self.pid is None:
            return
        # The host has its own session before it starts the program, so these groups are never ours.
        if number == signal.SIGKILL:
            self._family.members()  # afterwards, they would have another parent
        super().signal(number)
        if number != signal.SIGTERM:
            self._family.signal(number)

    @override
    def reap(self) -> int | None:
        """See `ProcessBackend`. It also kills the groups that were too young for the host to know."""
        if (code := super().reap()) is not None:
            self._family.signal(signal.SIGKILL)
        return code

    @override
    def limit(self, kind: int, soft: int | None) -> None:
        """See `ProcessBackend`. A small program is far below any fixed limit of descriptors, so it gets its own."""
        if self.pid is not None:
            usual = set_soft_limit(self.pid, kind)
            for pid in self._of_program(self._family.members()):
                with contextlib.suppress(ProcessLookupError, FileNotFoundError, PermissionError):
                    wanted = usual if soft is None else soft
                    if soft is not None and kind == resource.RLIMIT_NOFILE:
                        wanted = first_free_descriptor(pid)
                    set_soft_limit(pid, kind, wanted)

    @override
    def usage(self) -> Usage | None:
        """See `ProcessBackend`. CPU time and memory are those of the program with its children."""
        if (own := super().usage()) is None:
            return None
        if (now := time.monotonic()) >= self._used_at + MEASURE_INTERVAL_S:
            known, self._members, self._used_at = self._members, {}, now
            cpu_percent, rss_bytes = 0.0, 0
            for pid in self._of_program(self._family.attached()):
                with contextlib.suppress(psutil.Error):
                    member = self._members[pid] = known.get(pid) or psutil.Process(pid)
                    cpu_percent += member.cpu_percent()
                    rss_bytes += member.memory_info().rss
            self._used = cpu_percent if known else None, rss_bytes or None
        return Usage(own.is_frozen, *self._used)

    def _of_program(self, pids: set[int]) -> Iterator[int]:
        """Leave out the tracer, which alone shares the host's process group."""
        for pid in pids:
            try:
                group = os.getpgid(pid)
            except ProcessLookupError:
                continue
            if group != self.pid:
                yield pid

    @override
    def _remove_sockets(self) -> None:
        """Keep them: they tell the other hosts that this one has started once. A host replaces its own."""
