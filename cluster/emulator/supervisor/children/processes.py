"""The state of one node's process, as the supervisor knows it.

The node's *home* is its `ProcessBackend`, which talks to the kernel. A *plan* marks an outage as planned work, such as
a restart, and not as a fault. The *intent* is the last command to end the process. It decides how the end is named:

    command       ended by               name
    kill          SIGKILL                killed (user)
    stop          exit 0, 72 or SIGTERM  stopped (user)
    stop, late    SIGKILL                killed (user): the clean stop took too long
    nothing       exit 0                 stopped (system): it stopped by itself
    anything      anything else          crashed (system)
"""

import json
import os
import signal
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Literal, override

from cluster.common.arguments import check_seconds
from cluster.emulator.kind.names import DEFAULT_KIND, load_kind, shipped_kinds
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.events import Cause
from cluster.emulator.status.nodes import ProcessTruth
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.guest_home import GuestHome
from cluster.emulator.supervisor.children.process_backend import LocalBackend, ProcessBackend
from cluster.emulator.supervisor.children.starter import Starter
from node.config import EntryOption, NodeConfig
from node.exits import NodeExit
from node.faults.fields import WATCH
from node.system import cluster_time

if TYPE_CHECKING:
    from cluster.kinds.server.placeholders import Server

CRASH_LINES: Final = 8
INIT_TIMEOUT_S: Final = 10.0

Intent = Literal["none", "kill", "stop"]


@dataclass(frozen=True, slots=True)
class Exited:
    """How a process ended: exactly one of exit code and signal is set."""

    code: int | None
    signal: int | None

    @property
    def number(self) -> int:
        """The exit code, or the negative number of the signal."""
        if self.signal is not None:
            return -self.signal
        return self.code or 0

    @override
    def __str__(self) -> str:
        if self.signal is not None:
            return f"signal {signal.Signals(self.signal).name}"
        # "Declared exit" would mislead: users see this code only if the server's recipe does not excuse the exit.
        if self.code == NodeExit.DECLARED_EXIT:
            return f"exit {self.code}"
        for known in NodeExit:
            if known == self.code:
                return f"exit {self.code} ({known.name.lower().replace('_', ' ')})"
        return f"exit {self.code}"


@dataclass(frozen=True, slots=True)
class Plan:
    """Planned work on a node, as the words for `ProcessTruth.planned`. A fault has `NO_PLAN`."""

    down: str
    returning: str = ""
    is_rolling: bool = False
    """Whether it is a step of a rolling restart. Then the event of the stop has these words too."""


NO_PLAN: Final = Plan("")


@dataclass(frozen=True, slots=True)
class NodeProgram:
    """The program that runs as a node: raftdeck's own, a variant of it, or a wrapper for a user's program or a server.

    `LocalCluster.launch` takes it as an argument. It is never stored on disk, because a data
    directory must not be able to choose code that raftdeck runs.
    """

    module: str = DEFAULT_KIND.module
    """The module for `python -m`. The default is raftdeck's own node, whose name depends on the installation."""
    paths: tuple[str, ...] = ()
    """Directories that Python searches first for modules."""
    options: Mapping[str, EntryOption] = field(default_factory=dict)
    """Options for the program; they are a part of the node's configuration."""
    kind_name: str = field(default="", kw_only=True)
    """The name of its kind, if that does not come with raftdeck."""

    @classmethod
    def of_guest(
        cls, command: Sequence[str | os.PathLike[str]], *, init_timeout_s: float = INIT_TIMEOUT_S
    ) -> NodeProgram:
        """Return a user's program with its arguments, to run in the current directory. Raises `UsageError`."""
        from cluster.kinds.program.find import host_options

        check_seconds("init_timeout_s", init_timeout_s)
        return cls(load_kind("program").module, options=host_options(command, init_timeout_s))

    @classmethod
    def of_server(
        cls,
        server: str | os.PathLike[str],
        args: Sequence[str] = (),
        *,
        properties: Mapping[str, object] | None = None,
        network: str | None = None,
    ) -> NodeProgram:
        """Return a real server: "etcd", "kafka", the path of either, or a recipe. Raises `CommandError`.

        `args` are further flags, as a list or in one string, and `properties` further lines of its configuration.
        `network` is "proxy" or "packets", and overrides the recipe.
        """
        from cluster.kinds.server.launch import host_options, server_in

        options = host_options(server, args, properties, network)
        program = cls(load_kind("server").module, options=options)
        # The network may come from the recipe. With "packets", the nodes are of a separate kind.
        if server_in(program).network == "packets":
            return replace(program, kind_name="packets")
        return program

    @property
    def kind(self) -> NodeKind:
        """What these nodes can do. A module that no kind names is a variant of raftdeck's own node."""
        if self.kind_name:
            return load_kind(self.kind_name)
        return next((x for x in shipped_kinds() if x.module == self.module), DEFAULT_KIND)

    @property
    def server(self) -> Server | None:
        """The real server, if this is one; otherwise None."""
        return self.kind.hooks.server_of(self)

    @property
    def is_guest(self) -> bool:
        """Whether this is a user's program."""
        return self.kind.name == "program"

    @property
    def shared_module(self) -> str | None:
        """The module that the forker imports once for all nodes; None if each node starts a new interpreter.

        A program with its own `paths` or `module` gets None, because it may replace any imported module.
        """
        kind = self.kind
        return None if self.paths or self.module != kind.module else kind.preload or None

    def home(self, config: NodeConfig, starter: Starter | None = None) -> LocalBackend:
        """Return the backend that runs this program as a process on this machine."""
        config = replace(config, entry_options=self.options)
        # A kind has a `child` if its process is a wrapper around a user's program or a server.
        backend_class = GuestHome if self.kind.child else LocalBackend
        return backend_class(config, self.module, self.paths, starter or Starter())

    def watching(self, *, files: bool) -> NodeProgram:
        """Return a copy whose wrapper traces the program's file operations if `files` is true, and otherwise does not.

        Without this option, the wrapper traces them only in power-loss mode or with an emulated disk.
        """
        return replace(self, options={**self.options, WATCH: files})

    def encode(self) -> str:
        """Return the program as JSON, for the supervisor's command line."""
        return json.dumps([self.module, self.paths, dict(self.options), self.kind_name])

    @classmethod
    def decode(cls, text: str) -> NodeProgram:
        """Decode the result of `encode`. The last element, the kind's name, is optional."""
        module, paths, options, *kind_name = json.loads(text)
        return cls(module, tuple(paths), options, kind_name="".join(kind_name))


class NodeProcess:
    """The present and all earlier processes of one node. For the supervisor's main thread only.

    Each process is one *incarnation* of the node. They are numbered from 1, and `starts` is the newest number.
    """

    def __init__(self, node: int, home: ProcessBackend) -> None:
        self.node = node
        self.home = home
        self.log = home.log
        self.spawned_ns = self.thawed_ns = 0
        """When the newest start and the newest `thaw` (SIGCONT) began, on the monotonic clock."""
        self.plan = NO_PLAN
        """The planned work. It lasts from a planned stop until the node has returned, or a fault has hit it."""
        self._intent: Intent = "none"
        self._freeze_asked = self._thaw_asked = self._held_back = False
        """Whether `freeze`, `thaw` or `hold_back` was called. `observe` derives the cause of a change from them."""
        self._exited: Exited | None = None
        self._last_log: tuple[str, ...] = ()
        """The last lines of output before a crash."""
        self._limits: dict[int, dict[int, int]] = {}
        """By resource and fault number: the soft limit that the fault has set."""
        self._starts = 0
        self._state = ProcessState.STOPPED
        self._cause: Cause = "user"
        self._since_unix_ms = cluster_time.unix_ms()
        self._cpu_percent: float | None = None
        self._rss_bytes: int | None = None

    @property
    def state(self) -> ProcessState:
        """The state when `observe`, `reap` or an action last checked it."""
        return self._state

    @property
    def alive(self) -> bool:
        """True while there is a process that has not been reaped."""
        return self.home.has_process

    @property
    def pid(self) -> int | None:
        """The process id while alive."""
        return self.home.pid

    @property
    def starts(self) -> int:
        """Number of starts."""
        return self._starts

    @property
    def exited(self) -> Exited | None:
        """How the last process ended; None while alive or before the first."""
        return self._exited

    @property
    def cause(self) -> Cause:
        """Who caused the present state: a user or the system."""
        return self._cause

    @property
    def is_suspended(self) -> bool:
        """Whether the process is frozen, or stopped for a moment by `hold_back`."""
        return self._state is ProcessState.FROZEN or self._held_back

    @property
    def is_returning_as_planned(self) -> bool:
        """Whether this process was started after a planned stop, and its plan still lasts."""
        return self.plan is not NO_PLAN and self.alive and self._intent == "none"

    def soft_limit(self, kind: int) -> int | None:
        """Return the lowest limit that an active fault has set for the resource `kind`; None if there is none."""
        return min(self._limits.get(kind, {}).values(), default=None)

    def is_alive_as(self, incarnation: int) -> bool:
        """Tell whether the process with this number (see `starts`) still exists."""
        return self.alive and self._starts == incarnation

    def spawn(self) -> None:
        """Start a process. OSError if the files of the node cannot be written."""
        self.spawned_ns = time.monotonic_ns()
        self.home.spawn()
        self._begin_incarnation()

    def begin_plan(self, plan: Plan) -> None:
        """Record which planned work the next stop or start of this node belongs to."""
        self.plan = plan

    def end_plan(self) -> None:
        """Record that the planned work on this node is finished."""
        self.plan = NO_PLAN

    def fail_to_start(self, why: str) -> None:
        """Record that the start failed, and why. There is no exit code, since there was no process."""
        self._exited = None
        self._last_log = (why,)
        self._become(ProcessState.CRASHED, "system")

    def _begin_incarnation(self) -> None:
        """Count a new process, and reset all that belonged to the previous one."""
        self._starts += 1
        self._limits = {}
        self._intent = "none"
        self._freeze_asked = self._thaw_asked = self._held_back = False
        self._exited = None
        self._last_log = ()
        self._cpu_percent = self._rss_bytes = None
        self._become(ProcessState.RUNNING, "user")

    def ask_to_stop(self) -> None:
        """Send SIGTERM for a clean stop. SIGCONT comes first, because a frozen process cannot handle SIGTERM."""
        self._intent = "stop"
        self._thaw_asked = True
        self.home.signal(signal.SIGCONT)
        self.home.signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL. It also ends a frozen process."""
        self._intent = "kill"
        self.home.signal(signal.SIGKILL)

    def expect_end(self) -> None:
        """Record that a command told the process to kill itself."""
        self._intent = "kill"

    def freeze(self) -> None:
        """Send SIGSTOP. `observe` tells when the process has stopped."""
        self._freeze_asked = True
        self._thaw_asked = False
        self.home.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Send SIGCONT."""
        self.thawed_ns = time.monotonic_ns()
        self._freeze_asked = False
        self._thaw_asked = True
        self.home.signal(signal.SIGCONT)

    def hold_back(self) -> bool:
        """Send SIGSTOP to throttle the process until `let_run`. Its state stays RUNNING.

        Return False, and do nothing, if the process is not running or has been told to end.
        """
        if self._state is not ProcessState.RUNNING or self._intent != "none":
            return False
        self._held_back = True
        self.home.signal(signal.SIGSTOP)
        return True

    def let_run(self) -> None:
        """End `hold_back` with SIGCONT, unless `freeze` was called meanwhile."""
        self._held_back = False
        if not self._freeze_asked:
            self.home.signal(signal.SIGCONT)

    def limit(self, kind: int, fault: int, soft: int | None) -> None:
        """Set the soft limit that fault number `fault` puts on the resource `kind`; None removes it.

        If several faults limit one resource, the process gets the lowest limit.
        """
        if self.alive:
            limits = self._limits.setdefault(kind, {})
            if soft is None:
                limits.pop(fault, None)
            else:
                limits[fault] = soft
            self.home.limit(kind, self.soft_limit(kind))

    def reap(self) -> Exited | None:
        """If the process has ended, record that and return how it ended."""
        if (code := self.home.reap()) is None:
            return None
        exited = (
            Exited(code=None, signal=-code) if code < 0 else Exited(code=int(code), signal=None)
        )
        self._exited = exited
        self._cpu_percent = self._rss_bytes = None
        state, cause = _classify(self._intent, exited)
        if state is ProcessState.CRASHED:
            self._last_log = self.log.last_lines(CRASH_LINES)
        self._become(state, cause)
        return exited

    def observe(self) -> ProcessState:
        """Ask the kernel whether the process is frozen, and about its CPU time and memory. Return the new state."""
        usage = self.home.usage() if self.alive else None
        if usage is None:
            return self._state  # if the process has ended, `reap` will tell how
        self._cpu_percent = usage.cpu_percent
        self._rss_bytes = usage.rss_bytes
        is_only_held_back = self._held_back and not self._freeze_asked
        is_frozen = usage.is_frozen and not is_only_held_back
        # SIGKILL wakes a frozen process for a moment. That must not be reported as a thaw.
        is_dying = self._intent == "kill" and not self._thaw_asked
        if self._state is ProcessState.RUNNING and is_frozen:
            self._become(ProcessState.FROZEN, "user" if self._freeze_asked else "system")
        elif self._state is ProcessState.FROZEN and not is_frozen and not is_dying:
            self._become(ProcessState.RUNNING, "user" if self._thaw_asked else "system")
            self._thaw_asked = False
        return self._state

    def _become(self, state: ProcessState, cause: Cause) -> None:
        """Enter a state. Anything but a user's start or clean stop ends the planned work on the node."""
        self._state = state
        self._cause = cause
        self._since_unix_ms = cluster_time.unix_ms()
        if cause != "user" or state not in (ProcessState.RUNNING, ProcessState.STOPPED):
            self.plan = NO_PLAN

    def status(self) -> ProcessTruth:
        """Return the status of the process, as `raftdeck status` and the dashboard show it."""
        exited = self._exited
        return ProcessTruth(
            state=self._state,
            cause=self._cause,
            since_unix_ms=self._since_unix_ms,
            starts=self._starts,
            pid=self.pid,
            exit_code=exited.code if exited else None,
            signal=exited.signal if exited else None,
            cpu_percent=self._cpu_percent,
            rss_bytes=self._rss_bytes,
            last_log=self._last_log,
            host=self.home.host,
            planned=self.plan.returning if self.is_returning_as_planned else self.plan.down,
        )


def _classify(intent: Intent, exited: Exited) -> tuple[ProcessState, Cause]:
    """Return the state and the cause after a process has ended, by the table at the top of this file."""
    if intent == "kill" and exited.signal == signal.SIGKILL:
        return ProcessState.KILLED, "user"
    exited_cleanly = exited.code in (NodeExit.CLEAN, NodeExit.DECLARED_EXIT)
    # This includes "kill", because a slow stop can still finish just before the SIGKILL that follows it.
    if intent in ("stop", "kill") and (exited_cleanly or exited.signal == signal.SIGTERM):
        return ProcessState.STOPPED, "user"
    if exited.code == 0:
        return ProcessState.STOPPED, "system"
    return ProcessState.CRASHED, "system"
