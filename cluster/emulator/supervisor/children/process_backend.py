"""Where the process of a node lives: on this machine, or on a host of Ray (`cluster.emulator.supervisor.hosts`).

A backend, also called the node's *home*, only starts, signals and measures.
`cluster.emulator.supervisor.children.processes` derives the node's state from the results.

The main thread must start the process, because Linux kills it when the *thread* that started it ends.
SIGCHLD tells the supervisor that a process may have ended, also one on another host.

The lifeline is a pipe whose write end only the parent has. When the node reads end of file, the parent is
dead, whatever killed it.
"""

import contextlib
import os
import signal
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, Protocol

import psutil

from cluster.common.names import NUMBERED
from cluster.emulator.supervisor.children.child import Child
from cluster.emulator.supervisor.children.forker import Launch
from cluster.emulator.supervisor.children.nodelog import NodeLog
from cluster.emulator.supervisor.children.starter import Starter
from node.config import BADGER, NodeConfig
from node.faults.rules import Rule
from node.identity import write_atomically
from node.system.family import children_of
from node.system.processes import set_soft_limit

MEASURE_INTERVAL_S: Final = 0.5
TRACED_S: Final = 1.0
"""A tracer that keeps a process in one stop for this long has frozen it. strace needs microseconds."""


class Usage(NamedTuple):
    """What the kernel says about a living process."""

    is_frozen: bool
    cpu_percent: float | None
    rss_bytes: int | None


UNMEASURED: Final = Usage(is_frozen=False, cpu_percent=None, rss_bytes=None)


class _TracerStop(NamedTuple):
    """A stop in which a tracer holds a process."""

    context_switches: int
    first_seen_s: float


class ProcessBackend(Protocol):
    """The processes of one node, one after the other. No method blocks."""

    log: NodeLog
    host: str | None
    """The address of its host; None: this machine."""
    pid: int | None
    """None without a process, and until another host has told it."""
    has_process: bool
    """True from `spawn` until `reap` has returned the exit code."""
    clock_ahead_ns: int
    """The host's monotonic clock minus ours."""

    def configure(self, settings: Mapping[str, Any]) -> None:
        """Change fields of the configuration with which the next process starts."""

    def spawn(self) -> None:
        """Start a process. OSError if the files of the node cannot be written."""

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if there is a process."""

    def limit(self, kind: int, soft: int | None) -> None:
        """Set the soft limit `kind`, such as `resource.RLIMIT_NOFILE`. None restores the original limit."""

    def usage(self) -> Usage | None:
        """Return the state and the resource use of the process; None if it has ended."""

    def reap(self) -> int | None:
        """Return the exit code, or the negative signal number, once after the process has ended; otherwise None."""

    def share_rules(self, rules: Sequence[Rule]) -> bool:
        """Send the rules of the active faults to the node's host. Call it until it returns True."""

    def leave(self) -> None:
        """Remove the run files of a node that has left the cluster, so that the clients forget it."""


class LocalBackend:
    """A `ProcessBackend` whose processes are children of this one. For the main thread only."""

    host: str | None = None
    clock_ahead_ns = 0

    def __init__(
        self, config: NodeConfig, module: str, paths: tuple[str, ...], starter: Starter
    ) -> None:
        """`module` is run with `python -m`, and `paths` are the directories that Python searches first."""
        self.log = NodeLog(config.data_dir / "node.log")
        self.pid: int | None = None
        self.has_process = False
        self._config = config
        self._module = module
        self._paths = paths
        self._starter = starter
        self._config_path = config.run_dir / f"{NUMBERED(config.node)}.json"
        self._child: Child | None = None
        self._lifeline = -1
        self._usual_limits: dict[int, int] = {}
        """By resource: the soft limit with which the process started."""
        self._measured: psutil.Process | None = None
        """psutil's handle on the process; None until the first measurement."""
        self._measured_at = 0.0
        self._cpu_s = 0.0
        """The CPU time that the process had used at `_measured_at`."""
        self._usage = UNMEASURED
        self._traced: _TracerStop | None = None

    def configure(self, settings: Mapping[str, Any]) -> None:
        """Change fields of the configuration with which the next process starts."""
        self._config = replace(self._config, **settings)

    def spawn(self) -> None:
        """Write the node's configuration, and start its process. Raises OSError."""
        assert self._child is None
        write_atomically(self._config_path, self._config.to_json())
        self._config.data_dir.mkdir(exist_ok=True, mode=0o700)
        self._remove_sockets()
        lifeline_read, lifeline_write = os.pipe()
        output = self.log.open()
        try:
            with open(os.devnull, "rb") as devnull:
                launch = Launch(
                    self._module,
                    self._arguments(lifeline_read),
                    streams=(devnull.fileno(), output, output),
                    kept=(lifeline_read,),
                    paths=self._paths,
                )
                self._child = self._starter.start(launch)
        except OSError:
            os.close(lifeline_write)
            raise
        finally:
            os.close(output)
            os.close(lifeline_read)
        self.pid = self._child.pid
        self.has_process = True
        self._lifeline = lifeline_write
        self._usual_limits = {}
        self._measured = None
        self._traced = None
        self._usage = UNMEASURED

    def _arguments(self, lifeline: int) -> list[str]:
        """Return the arguments of the node (`node.process.main`)."""
        arguments = ["--config", str(self._config_path), "--parent-pid", str(os.getpid())]
        return [*arguments, "--lifeline-fd", str(lifeline)]

    def signal(self, number: signal.Signals) -> None:
        """See `ProcessBackend`."""
        if self._child is not None:
            self._child.send_signal(number)

    def limit(self, kind: int, soft: int | None) -> None:
        """Set a soft resource limit of the process. None restores the limit with which it started."""
        if self.pid is not None:
            # Without a value, `set_soft_limit` only reads. The first reading is the original limit.
            usual = self._usual_limits.setdefault(kind, set_soft_limit(self.pid, kind))
            set_soft_limit(self.pid, kind, usual if soft is None else soft)

    def usage(self) -> Usage | None:
        """Return the state and the resource use of the process; None if it has ended.

        CPU time and memory are read at most every half second, because the kernel counts CPU time in steps of 10 ms.
        """
        if self.pid is None:
            return None
        now = time.monotonic()
        _, cpu_percent, rss_bytes = self._usage  # these stay until the next measurement is due
        try:
            if self._measured is None:
                self._measured = psutil.Process(self.pid)
                self._cpu_s, rss_bytes = self._totals(self._measured)
                self._measured_at = now
            elif now >= self._measured_at + MEASURE_INTERVAL_S:
                cpu_s, rss_bytes = self._totals(self._measured)
                used_s = max(0, cpu_s - self._cpu_s)  # the total falls when a child ends
                cpu_percent = round(100 * used_s / (now - self._measured_at), 1)
                self._cpu_s = cpu_s
                self._measured_at = now
            is_frozen = self._is_frozen(self._measured, now)
        except psutil.Error:
            return None
        self._usage = Usage(is_frozen, cpu_percent, rss_bytes)
        return self._usage

    def _totals(self, node: psutil.Process) -> tuple[float, int]:
        """Return the CPU seconds and the resident bytes of a node, with the children that run its engine."""
        cpu_s = _cpu_seconds(node)
        rss_bytes = node.memory_info().rss
        if self._config.engine == BADGER:  # this engine runs in child processes
            for child in children_of(node.pid):
                with contextlib.suppress(psutil.Error):  # it has just ended
                    cpu_s += _cpu_seconds(child)
                    rss_bytes += child.memory_info().rss
        return cpu_s, rss_bytes

    def _is_frozen(self, process: psutil.Process, now: float) -> bool:
        """Tell whether a signal or a debugger keeps the process from running.

        Under a tracer, a system call, a breakpoint and SIGSTOP all show as a tracing stop. The stop at a system call
        is brief. So the process counts as frozen after `TRACED_S` without a context switch, or if it was frozen before.
        """
        status = process.status()
        if status != psutil.STATUS_TRACING_STOP:
            self._traced = None
            return status == psutil.STATUS_STOPPED
        switches = sum(process.num_ctx_switches())
        if self._traced is None or self._traced.context_switches != switches:
            self._traced = _TracerStop(switches, now)
        return self._usage.is_frozen or now >= self._traced.first_seen_s + TRACED_S

    def reap(self) -> int | None:
        """Return the exit code, or the negative signal number, once after the process has ended; otherwise None."""
        code = self._child.poll() if self._child else None
        if code is None:
            return None
        os.close(self._lifeline)
        self._lifeline = -1
        self._child = None
        self.pid = None
        self.has_process = False
        return code

    def share_rules(self, rules: Sequence[Rule]) -> bool:
        """Return True at once, because a local node reads the rules from the supervisor's run directory."""
        return True

    def leave(self) -> None:
        """Remove the configuration file and the sockets of a node that has left the cluster, and close its log."""
        self._config_path.unlink(missing_ok=True)
        self.log.close()
        self._remove_sockets()

    def _remove_sockets(self) -> None:
        """Remove the sockets of a killed process, so that they do not suggest that the node runs."""
        for path in self._config_path.parent.glob(f"{NUMBERED(self._config.node)}.*"):
            if path.is_socket():
                path.unlink(missing_ok=True)


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system
