"""`LocalCluster`: a cluster of real processes on this machine, as an object.

    with LocalCluster.launch(ClusterSpec(name="t", data_dir=path, nodes=3)) as cluster:
        cluster.wait_ready()
        cluster.node.kill("leader")
        cluster.net.delay("follower", by="50ms", seconds=2)

`launch` keeps a lifeline: when this process ends, however it ends, the cluster goes down.
`launch_detached` and `detach` give it up. Both launches go on with the cluster that the data directory holds, if its name,
nodes and groups are those of the spec. `attach` finds a running cluster by its name or data directory.

The lifeline is a pipe to the supervisor, the process that runs the nodes. A sidecar is a helper process of the supervisor.
The data directory outlives the cluster; the run directory holds its sockets while it runs. A frame is the status of the
whole cluster at one moment, a verb is a fault or another action on nodes, and a knob is a live setting.
"""

# `inspect.signature` evaluates the annotations of public functions, and some name what only type checkers import.
from __future__ import annotations

import contextlib
import dataclasses
import os
import shlex
import signal
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, Literal, Self, Unpack

import msgspec

from cluster.common.arguments import (
    check_finished,
    check_has,
    check_integer,
    check_seconds,
    check_type,
)
from cluster.common.exits import (
    CommandError,
    InconclusiveError,
    NoClusterError,
    OperationFailedError,
    UnfitEnvironmentError,
    UnsupportedFaultError,
    UsageError,
    WaitTimeoutError,
    exit_of_node,
)
from cluster.common.files.endpoints import HOST, SCHEMES, WHOLE_CLUSTER, Api, Published, Service
from cluster.common.files.known import how_to_begin, known_clusters, why_stopped
from cluster.common.files.outline import Outline
from cluster.common.files.paths import (
    DOWN_FILE,
    SPEC_FILE,
    FileLock,
    Holder,
    holder_of_data,
    how_to_end,
    learners_of,
    list_runs,
    nodes_of,
    remove_leftover,
    run_dir_of,
)
from cluster.common.files.sizes import LOAD_S_MAX, load_allowance_s, reading_allowance_s
from cluster.common.late import LateModule
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator import status
from cluster.emulator.explored_block import BlockSettings, ExploredBlock, Explorer, ServiceStarter
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.typed_verbs import (
    ClientVerbs,
    ClockVerbs,
    DiskVerbs,
    FileVerbs,
    NetVerbs,
    NodeVerbs,
)
from cluster.emulator.knobs.pace import is_slowed
from cluster.emulator.knobs.typed import KnobValues
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor import protocol
from cluster.emulator.supervisor.control import (
    REQUEST_TIMEOUT_S,
    Control,
    FrameStream,
    read_messages,
)
from node.exits import PROGRAM_ENDS, NodeExit
from node.hardware.notation import texts_of
from node.system import cluster_time, forks
from node.system.channels import channel_endpoint
from wal.arguments import expand_home
from wal.common.system.clock import monotonic

if TYPE_CHECKING:
    from cluster.client.api import Client
    from cluster.client.connections import Endpoints
    from cluster.emulator import spec as specs
    from cluster.emulator.status.sweeps import Sweep
    from cluster.emulator.supervisor.children import processes
    from cluster.external.maelstrom.client import GuestClient
else:
    specs = LateModule(f"{__package__}.spec")
    processes = LateModule(f"{__package__}.supervisor.children.processes")

READY_TIMEOUT_S: Final = 20.0
ACT_TIMEOUT_S: Final = 210.0
"""Longer than the timeout of any operation, because the supervisor's own error is better."""
_CALLED: Final = "its program called down()"
DOWN_TIMEOUT_S: Final = 90.0
EXPLORE_S: Final = 1800.0
POLL_S: Final = 0.05
"""Longest pause between two frames of a wait. Each frame costs every node a reply of about 0.2 ms."""
POLL_S_PER_ROW: Final = 0.0003
"""With many groups the pause is longer. The status of a busy group on one node costs a third of this."""
STEP_VARIABLE: Final = "RAFTDECK_STEP"
"""A lesson sets it for the commands of its script. They record it as their cause (`LocalCluster.as_step`)."""
_DAMAGED: Final = (NodeExit.CORRUPT_LOG, NodeExit.DATA_DIR_UNUSABLE, None)
"""After these exit codes, another start would fail in the same way. None: no process could be started."""


def find_run_dir(where: str | None) -> Path:
    """Return the run directory for `--cluster`: a name, a data directory, or None for the only running cluster.

    Raises `NoClusterError`, whose message lists the running clusters.
    """
    running = [run for run in list_runs() if run.alive]
    listing = ", ".join(run.name for run in running) or "none"
    if where is None:
        if len(running) == 1:
            return running[0].path
        problem = "several clusters are running" if running else "no cluster is running"
        remedy = f"choose one of {listing} with --cluster" if running else how_to_begin()
        raise NoClusterError(f"{problem}; {remedy}")
    if names_directory(where):
        holder = holder_of_data(Path(expand_home(where)))
        if holder is not None:
            run_dir = Path(holder.run_dir)
            # The holder is the supervisor that has locked the data. Its run directory may have been removed, and
            # even created again by another supervisor.
            if FileLock.is_held(run_dir) and FileLock.read_holder(run_dir) in (None, holder):
                return run_dir
            raise UnfitEnvironmentError(
                f"{holder} runs, but its run directory {run_dir} was removed;"
                f" end it with: {how_to_end(holder)}",
            )
    elif any(run.name == where for run in running):
        return run_dir_of(where)
    data_dir = data_dir_named(where)
    why = f"; {text}" if data_dir and (text := why_stopped(data_dir)) else ""
    raise NoClusterError(f"no running cluster {where!r}; running: {listing}{why}")


def data_dir_named(where: str) -> Path | None:
    """Return the data directory for `--cluster`, also of a stopped cluster; None for an unknown name."""
    if names_directory(where):
        return Path(expand_home(where)).absolute()
    return next((path for name, path in known_clusters() if name == where), None)


def names_directory(where: str) -> bool:
    """Tell whether `--cluster` is a data directory, and not a name."""
    return os.sep in where or (Path(where) / SPEC_FILE).is_file()


def end_cluster_of(data_dir: Path, reason: str = _CALLED) -> Holder | None:
    """End the cluster that uses a data directory. Return its supervisor; None if no cluster uses it.

    This works also if the run directory was removed.
    """
    holder = holder_of_data(data_dir)
    if holder is None or not _end_supervisor(holder.pid, holder.run_dir, str(holder), reason):
        return None
    return holder


def end_cluster_in(run_dir: Path, reason: str) -> Holder:
    """End the cluster of a run directory, and return its supervisor. Raises `NoClusterError` if it is down.

    This uses only a signal, so it also works if the cluster runs another version of raftdeck.
    """
    holder = FileLock.read_holder(run_dir)
    if holder is None or not _end_supervisor(holder.pid, holder.run_dir, str(holder), reason):
        raise NoClusterError(f"cluster {run_dir.name!r} is already down")
    return holder


def _end_supervisor(pid: int, run_dir: str, name: str, reason: str) -> bool:
    """Send SIGTERM to a supervisor, and wait until it has ended. Return False if it was gone already.

    The supervisor reads `reason` from a file, for its recording. `name` is for the error message.
    """
    from node.system.processes import Process

    try:
        supervisor = Process(pid)
        if command := supervisor.command_line():  # it has none while it exits
            if run_dir not in command:
                return False  # another process has got its pid
            with contextlib.suppress(OSError):  # the recording then names only the signal
                Path(run_dir, DOWN_FILE).write_text(reason, "utf-8")
            supervisor.signal(signal.SIGTERM)
    except ProcessLookupError:
        return False
    if not supervisor.wait(DOWN_TIMEOUT_S):
        raise UnfitEnvironmentError(f"{name} does not end")
    return True


class LocalCluster:
    """A running cluster of processes, for one thread. `launch` starts one, and `attach` connects to one.

    `node`, `net`, `disk`, `clock`, `file` and `client` have the faults as methods: `cluster.node.kill("leader")`.
    """

    def __init__(self, run_dir: Path, lifeline: int = -1) -> None:
        check_type(
            "run_dir", run_dir, Path, "a Path (use LocalCluster.launch or LocalCluster.attach)"
        )
        self.run_dir = run_dir
        self._lifeline = lifeline
        """The write end of the pipe whose closing ends the cluster; -1 if this object has none."""
        self._owned = lifeline >= 0
        """Whether leaving the `with` block ends the cluster."""
        self._step = ""
        """See `as_step`."""
        self.seeds: Random | None = None
        """If it is set, it gives a seed to every verb that has none."""
        self._explorer: Explorer | None = None
        """See `set_explorer`."""
        self._service_starter: ServiceStarter | None = None
        """See `set_service_starter`."""
        self._observes_clients = False
        """See `observe_clients`."""
        self.node = NodeVerbs("node", self.act)
        self.disk = DiskVerbs("disk", self.act)
        self.net = NetVerbs("net", self.act)
        self.clock = ClockVerbs("clock", self.act)
        self.file = FileVerbs("file", self.act)
        # This hides the method `client`; calling the attribute still calls that method.
        self.client = ClientVerbs("client", self.act, self.client)
        with contextlib.ExitStack() as opening:
            self._control = opening.enter_context(Control(run_dir))
            greeting = self._control.greet()
            cluster_time.follow(run_dir)  # use the same time origin as the nodes
            self.supervisor_pid: int = greeting.pid
            self._supervisor_run_dir = greeting.run_dir
            self._document = self._control.request(protocol.GetSpec())
            """The spec as JSON. `spec` decodes it at first use, because that is slow."""
            self._spec: specs.ClusterSpec | None = None
            if not outline_of(self).has_default_kind:
                self._spec = self.spec  # fail now if this installation cannot read it
            self._open = opening.pop_all()

    # --- begin and end ----------------------------------------------------------------

    @classmethod
    def launch(cls, spec: specs.ClusterSpec, program: processes.NodeProgram | None = None) -> Self:
        """Start a cluster that ends with this process. On return, its nodes are starting.

        `program` is a user's program (`NodeProgram.of_guest`), a real server (`of_server`), or a special node for tests.
        """
        from cluster.emulator.supervisor.launch import start_supervisor

        # The pipe is the lifeline. No forked child may inherit its write end, or the cluster would outlive this process.
        with forks.POSTPONED:
            read_end, write_end = os.pipe()
            forks.withhold(write_end)
        try:
            run_dir = start_supervisor(spec, read_end, program)
            return cls(run_dir, write_end)
        except BaseException:
            forks.close(write_end)
            raise
        finally:
            os.close(read_end)

    @classmethod
    def launch_detached(
        cls, spec: specs.ClusterSpec, program: processes.NodeProgram | None = None
    ) -> Self:
        """Start a cluster that continues after this process ends. `program`: see `launch`."""
        cluster = cls.launch(spec, program)
        cluster.detach()
        return cluster

    @classmethod
    def attach(cls, where: str | os.PathLike[str] | None = None) -> Self:
        """Connect to a cluster by its name or data directory, or to the only one that runs. Raises `NoClusterError`."""
        check_type("where", where, str | os.PathLike | None, "a name or a data directory")
        return cls(find_run_dir(None if where is None else os.fspath(where)))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """End the cluster if this object launched it; otherwise only disconnect."""
        # While the interpreter exits, skip `down`: `close` ends the cluster by closing the lifeline.
        if self._owned and not sys.is_finalizing():
            with contextlib.suppress(CommandError):  # it has ended already
                self.down()
        self.close()

    def detach(self) -> None:
        """Let a cluster from `launch` continue after this process ends, as one from `launch_detached` does."""
        if self._lifeline >= 0:
            with contextlib.suppress(BrokenPipeError):  # it has ended already
                # Any byte makes the supervisor stop watching the pipe.
                os.write(self._lifeline, b".")
            forks.close(self._lifeline)
            self._lifeline = -1
            self._owned = False

    def close(self) -> None:
        """Disconnect. A cluster from `launch` then ends by itself."""
        self._open.close()
        if self._lifeline >= 0:
            forks.close(self._lifeline)
            self._lifeline = -1

    def down(self, *, reason: str = _CALLED) -> None:
        """End the cluster, and wait until only its data is left. The recording gets the `reason`."""
        self._control.refuse_fork()  # a forked child that leaves the parent's `with` block must end nothing
        name = f"cluster {self.run_dir.name!r} (supervisor pid {self.supervisor_pid})"
        if not _end_supervisor(self.supervisor_pid, self._supervisor_run_dir, name, reason):
            raise NoClusterError(f"{name} is already down")
        with contextlib.suppress(ChildProcessError):  # it is reaped, or another process started it
            os.waitpid(self.supervisor_pid, os.WNOHANG)

    # --- observing --------------------------------------------------------------------

    @property
    def spec(self) -> specs.ClusterSpec:
        """The specification of the cluster."""
        if self._spec is None:
            data_dir = Path(self._document.data_dir)
            self._spec = specs.ClusterSpec.from_json(self._document.json, data_dir)
        return self._spec

    def frame(self) -> status.frames.ClusterFrame:
        """Return a frame of this moment: all running nodes are asked.

        A node that does not answer within 250 ms has its earlier status in the frame.
        """
        return self._control.request(protocol.GetFrame(fresh=True))

    def last_frame(self, timeout_s: float = REQUEST_TIMEOUT_S) -> status.frames.ClusterFrame:
        """Return the latest status that the supervisor has, at most a second old."""
        check_seconds("timeout_s", timeout_s)
        return self._control.request(protocol.GetFrame(), timeout_s)

    def stream(self) -> FrameStream:
        """Subscribe to ten frames a second. The caller closes the stream."""
        return FrameStream(self.run_dir)

    def events(self, since: int = 0) -> tuple[status.events.Event, ...]:
        """Return the events after a number, oldest first."""
        return self._control.request(protocol.GetEvents(since))

    def messages(self, *, watch_s: float = 0) -> list[status.messages.MessageRecord]:
        """Return the recorded messages up to this moment, oldest first.

        Votes and rejections are always recorded. With `watch_s`, all messages are, for that time from now.
        """
        check_seconds("watch_s", watch_s)
        if why := self.spec.kind.lacks("messages"):
            raise UnsupportedFaultError(f"messages: {why}")
        # Version 0 asks for all records. The result is the records and their newest version.
        return read_messages(self._control, 0, watch_s, fresh=True)[0]

    def faults(self, since: int = 0) -> tuple[status.faults.FaultTruth, ...]:
        """Return the faults with the evidence of their effect, but not those that ended before `since` (Unix ms)."""
        return self._control.request(protocol.GetFaults(since))

    def guest_client(self) -> GuestClient:
        """Return a new client of a user's program. The caller closes it."""
        from cluster.external.maelstrom.client import GuestClient

        if not self.spec.guests:
            raise UsageError(f"cluster {self.spec.name!r} runs no program of your own")
        return GuestClient(self.run_dir, self.spec.nodes)

    def guest_report(self) -> status.guests.GuestReport:
        """Return the mistakes, changes of role and counts of messages of a user's program."""
        return self._control.request(protocol.GetGuestReport())

    def wait_for(
        self,
        condition: Callable[[status.frames.ClusterFrame], bool] | str,
        timeout_s: float = READY_TIMEOUT_S,
        what: str = "",
    ) -> status.frames.ClusterFrame:
        """Return the first frame that meets a condition. Raises `WaitTimeoutError` after the timeout.

        The condition may be a text as for `status --wait`: "healthy=all".
        """
        if isinstance(condition, str):
            condition = status.conditions.parse_conditions(condition)
        check_has(
            "condition", condition, "__call__", 'a function or a string such as "healthy=all"'
        )
        check_seconds("timeout_s", timeout_s)
        began = monotonic()
        deadline = began + timeout_s
        while not (is_met := condition(frame := self.frame())):
            if monotonic() > deadline:
                # A condition that was parsed from a text can tell which of its parts fails.
                missing = getattr(condition, "missing", None)
                why = missing(frame) if missing else what or "the condition does not hold"
                raise WaitTimeoutError(f"not within {timeout_s:g} s: {why}")
            # Pause for a tenth of the time waited so far, from POLL_S / 5 to POLL_S, so that a short wait ends soon.
            # A large frame (one row per node and group) costs the nodes more, and needs a longer pause.
            waited_s = monotonic() - began
            rows = len(frame.nodes) * frame.groups
            time.sleep(max(min(POLL_S, max(POLL_S / 5, waited_s / 10)), rows * POLL_S_PER_ROW))
        check_finished("condition", is_met)  # an async function's coroutine would count as true
        return frame

    def wait_ready(
        self, timeout_s: float | None = None, *, most: bool = False
    ) -> status.frames.ClusterFrame:
        """Wait until every node answers and knows the leader of every group; with `hold` or guests, until all answer.

        If a node ends before that, its error is raised. With `most`, this happens only if
        too few nodes remain to elect a leader. The timeout is 20 s, or that of a server's recipe, plus 30 s
        for each whole GiB in the data directory, up to 10 GiB, and 1 s per node for each 100 groups.
        """
        # Real servers have their own check of readiness; None for other nodes.
        custom_wait = self.spec.kind.hooks.ready_waiter()
        if timeout_s is None:
            timeout_s = self.spec.start_timeout_ms / 1000 if custom_wait else READY_TIMEOUT_S
            timeout_s += self.spec.nodes * (self.spec.groups // 100)
            timeout_s += load_allowance_s(self.spec.data_dir) + max(
                reading_allowance_s(self.spec.node_dir(node), self.spec.hardware.disk(node))
                for node in self.spec.node_ids
            )
        check_seconds("timeout_s", timeout_s)

        def ready(frame: status.frames.ClusterFrame) -> bool:
            ended = [member for member in frame.nodes if not member.process.state.alive]
            voters = {member.node for member in frame.nodes} - learners_of(self.run_dir)
            # An ended node is an error, unless `most` is set and a majority of the voters still runs.
            if ended and not (
                most and 2 * sum(member.node in voters for member in ended) < len(voters)
            ):
                raise self._not_ready(ended, voters)
            # Expect no leader from other programs, or while messages are held: an answer from each node is enough.
            if not self.spec.kind.runs_raft or (self.spec.hold and frame.held()):
                return all(member.fresh for member in frame.nodes if member not in ended)
            groups = range(frame.groups)
            alive = len(frame.nodes) - len(ended)
            all_follow_leaders = all(len(frame.following(group)) == alive for group in groups)
            gateways = (Published.read(self.run_dir, api) for api in self.spec.apis)
            return (
                all_follow_leaders
                and not frame.late_brokers()
                and not any(gateway.late for gateway in gateways)
            )

        # Extra time for nodes that start on Ray, and for one session timeout of the Kafka brokers.
        timeout_s += specs.KEEPERS_S if self.spec.on else 0
        timeout_s += self.spec.broker_session_ms / 1000
        if self.spec.slow:  # time for two split votes
            timeout_s += 3 * self.spec.timers.election_ms_max / 1000
        # These calls wait until each gateway and service has a port. Their results are not needed.
        for api in self.spec.apis:
            self.api_endpoints(api, timeout_s)
        if self.spec.metrics:
            self.metrics_url(timeout_s)
        for service in self.spec.services:
            self.service_url(service, timeout_s)
        for name in self._starting_sidecars():
            self._await_sidecar(name, timeout_s)
        if custom_wait:
            tolerated_failures = (self.spec.nodes - 1) // 2 if most else 0
            return custom_wait(self.spec, self.frame, timeout_s, tolerated_failures)
        what = "elected a leader" if self.spec.kind.runs_raft else "answered init"
        return self.wait_for(ready, timeout_s, f"the nodes have not {what}")

    def _starting_sidecars(self) -> tuple[str, ...]:
        return self._control.greet().starting

    def _await_sidecar(self, name: str, timeout_s: float) -> None:
        """Wait until a sidecar has started. Raises `CommandError` if its start fails or takes too long."""

        def has_started(_: status.frames.ClusterFrame) -> bool:
            if name not in self._starting_sidecars():
                return True
            self._raise_failure_of(name)
            return False

        self.wait_for(has_started, timeout_s, f"{name} has not started; see supervisor.log")

    def _not_ready(self, ended: list[status.nodes.NodeFrame], voters: set[int]) -> CommandError:
        """Return the error for a start during which nodes have ended. It describes the first of these nodes.

        If that node cannot start again and a majority of the voters is left, the error suggests `raftdeck up --most`.
        """
        if (code := ended[0].process.exit_code) in PROGRAM_ENDS:
            # A user's program or a real server has ended. Only its last mistake is shown with its stderr (`str`).
            mistakes = [
                mistake for mistake in self.guest_report().mistakes if mistake.node == ended[0].node
            ]
            text = "\n".join(
                [*(mistake.text for mistake in mistakes[:-1]), *map(str, mistakes[-1:])]
            )
            # A system call that raftdeck's tracer refused may have ended a correct program.
            is_inconclusive = code == NodeExit.CALL_REFUSED
            return InconclusiveError(text) if is_inconclusive else OperationFailedError(text)
        error = node_error(ended[0], names=self.spec.names)
        is_minority = 2 * sum(member.node in voters for member in ended) < len(voters)
        if ended[0].process.exit_code in _DAMAGED and is_minority:
            where = shlex.quote(str(self.spec.data_dir))
            hint = f"To start the others: raftdeck up --most --data {where}"
            return CommandError(error.exit_code, f"{error}. {hint}")
        return error

    # --- acting -----------------------------------------------------------------------

    def act(
        self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
    ) -> ActionResult:
        """Apply a verb to nodes or their disks: `act("kill", "leader")`, `act("disk-full", "n2")`.

        This is the untyped form of `cluster.disk.full("n2")`; docs/reference/faults.md has the verbs and selectors.
        `seed` decides random choices. `options` are the keywords of the verb's method. Returns when the verb
        has taken effect. Raises `CommandError`.
        """
        if seed is None and self.seeds is not None:
            seed = self.seeds.randrange(1 << 32)
        request = protocol.Act(
            verb, selector, options, seed=seed, step=self._step, caller=os.getpid()
        )
        # A rolling verb handles one node after the other, and each may need LOAD_S_MAX to load its data again.
        sequential_steps = len(self.frame().nodes) if options.get("rolling") else 1
        return self._control.request(request, sequential_steps * (ACT_TIMEOUT_S + LOAD_S_MAX))

    def explore(
        self,
        *,
        without: Collection[str] = (),
        time_limit_s: float = EXPLORE_S,
        keep_going: bool = False,
    ) -> ExploredBlock:
        """Mark the block of a pytest test in which raftdeck tries faults at each request (docs/how-to/explore.md).

        Use it with `with` or `async with`. The whole test is repeated for each fault, until `time_limit_s` is over.
        `without` names faults to leave out. With `keep_going`, a failure does not end the exploration.
        """
        if self._explorer is None:
            raise UsageError(
                "explore repeats a test, so its cluster must come from the pytest fixture `raftdeck`;"
                " for a command, use: raftdeck run --explore"
            )
        # Find the name of the test's variable for this cluster (`BlockSettings.variable`).
        names = (name for name, value in sys._getframe(1).f_locals.items() if value is self)
        settings = BlockSettings(without, time_limit_s, keep_going, next(names, "cluster"))
        return ExploredBlock(self._explorer(settings))

    def service(
        self, command: str | Sequence[str | os.PathLike[str]], *, copies: int = 1
    ) -> ExploredBlock:
        """Run a program during a `with` block, and start it again whenever it exits (docs/how-to/explore-a-service.md).

        `command` is a list of words, or a line of the shell. Its environment has the variables of `raftdeck run`, and
        the number of each copy in RAFTDECK_COPY. Meanwhile, faults of clients hit only the service. When the block
        ends, the service gets a last chance to act, and then SIGTERM. Raises `OperationFailedError` if it keeps crashing.
        """
        check_type(
            "command", command, str | list | tuple, "a list of words, or a line of the shell"
        )
        check_integer("copies", copies)
        if self._service_starter is None:
            raise UsageError(
                "a service needs a cluster from the pytest fixture `raftdeck`, or from a Deck;"
                " for a command, use: raftdeck run --explore --until"
            )
        words = (
            ["sh", "-c", command] if isinstance(command, str) else [os.fspath(x) for x in command]
        )
        return ExploredBlock(self._service_starter(words, copies))

    def end_fault(self, number: int) -> str:
        """End only the fault with this `ActionResult.fault`, and return the evidence of its effect. Raises `CommandError`."""
        return self._control.request(protocol.EndFault(number), ACT_TIMEOUT_S)

    def add_nodes(
        self, count: int = 1, *, logs: str = "protect", learner: bool = False, region: str = ""
    ) -> tuple[int, ...]:
        """Add new nodes, and return their numbers when they have the data and vote. Raises `CommandError`.

        A `learner` serves reads, and gets no vote until `node.promote`. `region` is one of the cluster's regions.
        A change that would stop a distributed log is refused, unless `logs` is "stop".
        """
        request = protocol.AddNodes(
            count, logs=logs, learner=learner, region=region, step=self._step
        )
        return self._control.request(request, ACT_TIMEOUT_S)

    def tune(
        self, *, unsafe: bool = False, restart: bool = False, **changes: Unpack[KnobValues]
    ) -> status.knobs.Knobs:
        """Change live settings, and return all of them when the change is in force: `tune(sync="naive", sync_ms=4)`.

        `unsafe` confirms a policy that gives up durability. `restart` allows a rolling restart, if a running log
        cannot make the change. Raises `CommandError`; after a `UsageError` nothing has changed.
        """
        self._build_engines([changes.get("engine")])
        if "hardware" in changes:
            from cluster.emulator.knobs.presets import locate

            # The supervisor has another working directory.
            changes["hardware"] = locate(changes["hardware"])
        request = protocol.Tune(
            changes, unsafe=unsafe, restart=restart, step=self._step, caller=os.getpid()
        )
        knobs = self._control.request(request, ACT_TIMEOUT_S)
        # Keep the cached spec up to date: its engine, and its settings for disks, NICs and regions.
        if "engine" in changes:
            self._spec = dataclasses.replace(self.spec, engine=knobs.engine)
        if (hardware_settings := texts_of(knobs)) != texts_of(self.spec):
            self._spec = dataclasses.replace(self.spec, **hardware_settings)
        return knobs

    def sweep(
        self,
        knob: str,
        values: Iterable[bool | float | str] = (),
        *,
        rounds: int = 3,
        unsafe: bool = False,
        restart: bool = False,
        watch: Callable[[Sweep], object] = lambda _: None,
    ) -> Sweep:
        """Measure the cluster's own load at some values of a knob, in alternating runs: `sweep("nodes", [3, 5, 7])`.

        Without values, it takes the knob's usual ones. `unsafe` and `restart` are as for `tune`, and `watch` gets
        the sweep after each run. The settings return afterwards, also after Ctrl-C or an error.
        Raises `CommandError`, also if the sweep ends early.
        """
        from cluster.emulator.supervisor.sweep_client import run_sweep

        check_has("watch", watch, "__call__", "a function")
        start = partial(
            self.start_sweep, knob, values, rounds=rounds, unsafe=unsafe, restart=restart
        )
        return run_sweep(self._control, start, watch)

    def start_sweep(
        self,
        knob: str,
        values: Iterable[bool | float | str] = (),
        *,
        rounds: int = 3,
        unsafe: bool = False,
        restart: bool = False,
    ) -> Sweep:
        """Begin a `sweep`, and return at once. `ClusterFrame.sweep` has its progress."""
        from cluster.emulator.knobs import sweeps

        plan = sweeps.read_plan(knob, values, rounds, self.spec.kind)
        self._build_engines(plan.values)
        request = protocol.StartSweep(
            plan.knob.name, plan.values, plan.rounds, unsafe=unsafe, restart=restart
        )
        return self._control.request(request)

    def _build_engines(self, values: Collection[object]) -> None:
        """Build the Badger engine's Go program here if `values` name that engine, so that the supervisor need not."""
        if "badger" in values and self.spec.kind.runs_raft:
            from cluster.emulator.kind.engines import require_engine

            require_engine("badger")

    def stop_sweep(self) -> Sweep | None:
        """Stop a running sweep, and wait until the settings are back. Return the newest sweep, if there is one."""
        from cluster.emulator.supervisor.sweep_client import stop_sweep

        return stop_sweep(self._control)

    @contextlib.contextmanager
    def as_step(self, step: str) -> Iterator[None]:
        """Record a scenario's step as the cause of all verbs and marks in a `with` block."""
        before = self._step
        self._step = step
        try:
            yield
        finally:
            self._step = before

    def mark(self, text: str, effect: str = "") -> status.events.Event:
        """Add a note to the events. `effect` is a measured value."""
        return self._control.request(protocol.Mark(text, effect, self._step))

    # --- clients ----------------------------------------------------------------------

    def endpoints(self, *, region: str = "") -> Endpoints:
        """Return what a client needs to find the nodes. It can be passed to another process.

        The client is in `region`, or else in $RAFTDECK_REGION, or else in the cluster's `client_region`.
        """
        from cluster.client.connections import Endpoints
        from cluster.common.files.network import region_of_client
        from node.raft.types import NodeId

        outline = outline_of(self)
        # Other kinds of node may not speak the protocol of raftdeck's client ("clients"). The outline is checked
        # first, because loading `spec` is slow.
        if not outline.has_default_kind and (why := self.spec.kind.lacks("clients")):
            runs = f"cluster {self.spec.name!r} runs {self.spec.kind.title}"
            raise UnsupportedFaultError(f"{runs}, and this needs raftdeck's own nodes; {why}")
        # The run directory has the current members, which may differ from those in the spec.
        members = nodes_of(self.run_dir) or self.spec.node_ids
        nodes = {NodeId(node): channel_endpoint(self.run_dir, node, "client") for node in members}
        slow = outline.slow or is_slowed(self.run_dir)
        region = region_of_client(self.run_dir, region)
        return Endpoints(
            bytes.fromhex(outline.cluster_id),
            nodes,
            outline.groups,
            self.run_dir,
            slow=slow,
            region=region,
            is_observed=self._observes_clients,
        )

    def server_endpoints(self, port: str = "", *, inside: bool = False) -> dict[int, str]:
        """Return "HOST:PORT" for each node of a real server. `port` is a name in its recipe; default: the first.

        With `inside`, a cluster on packets gives the addresses that hold in its own network.
        """
        return self.spec.kind.hooks.server_endpoints(self.spec, port, inside=inside)

    def etcd_endpoints(self) -> dict[int, str]:
        """Return "HOST:PORT" of etcd's API for each node. Raises `CommandError`."""
        return self.api_endpoints("etcd")

    def kafka_bootstrap(self) -> str:
        """Return the addresses for `bootstrap.servers`, with commas between them. Raises `CommandError`."""
        return ",".join(self.api_endpoints("kafka").values())

    def api_endpoints(self, api: Api, timeout_s: float = READY_TIMEOUT_S) -> dict[int, str]:
        """Return "HOST:PORT" of an API for each node. Raises `CommandError`."""
        if api not in self.spec.apis:
            text = f"cluster {self.spec.name} does not serve {api}'s API; stop it, and start it with --{api}"
            raise UsageError(text)

        def has_ports(frame: status.frames.ClusterFrame) -> bool:
            published = Published.read(self.run_dir, api)
            if published.problem:
                raise UnfitEnvironmentError(
                    f"{published.problem}; choose another --{api}-port, or 0"
                )
            # Learners are not Kafka brokers, so they get no Kafka port.
            portless = learners_of(self.run_dir) if api == "kafka" else set()
            if published.ports.keys() == {member.node for member in frame.nodes} - portless:
                return True
            self._raise_failure_of(api)
            return False

        self.wait_for(
            has_ports, timeout_s, f"the {api} gateway has not started; see supervisor.log"
        )
        return {
            node: f"{HOST}:{port}" for node, port in Published.read(self.run_dir, api).ports.items()
        }

    def metrics_url(self, timeout_s: float = READY_TIMEOUT_S) -> str:
        """Return the address of the metrics for Prometheus. Raises `CommandError`."""
        host, _ = self.spec.metrics_address
        port = self._await_port("metrics", "the exporter", "--metrics", timeout_s)
        return f"http://{host}:{port}/metrics"

    def registry_url(self) -> str:
        """Return the address for `schema.registry.url`. Raises `CommandError`."""
        return self.service_url("registry")

    def flight_url(self) -> str:
        """Return the address for `pyarrow.flight.connect`. Raises `CommandError`."""
        return self.service_url("flight")

    def service_url(self, service: Service, timeout_s: float = READY_TIMEOUT_S) -> str:
        """Return the address of "registry" or "flight". Raises `CommandError`."""
        if service not in self.spec.services:
            text = f"cluster {self.spec.name} has no {service} gateway; stop it, and start it with --{service}"
            raise UsageError(text)
        port = self._await_port(service, f"the {service} port", f"--{service}-port", timeout_s)
        return f"{SCHEMES[service]}://{HOST}:{port}"

    def _await_port(
        self, name: Service | Literal["metrics"], sidecar: str, flag: str, timeout_s: float
    ) -> int:
        """Wait until the service `name` has published its TCP port, and return the port. Raises `CommandError`.

        `sidecar` is the supervisor's name for the service's process. `flag` is the option that chooses another port.
        """

        def has_port(_: status.frames.ClusterFrame) -> bool:
            published = Published.read(self.run_dir, name)
            if published.problem:
                raise UnfitEnvironmentError(f"{published.problem}; choose another {flag}, or 0")
            if not published.ports:
                self._raise_failure_of(sidecar)
            return bool(published.ports)

        self.wait_for(has_port, timeout_s, f"{sidecar} has not started; see supervisor.log")
        return Published.read(self.run_dir, name).ports[WHOLE_CLUSTER]

    def _raise_failure_of(self, child: str) -> None:
        """If the sidecar or gateway named `child` could not start, raise `UnfitEnvironmentError` with the reason."""
        if failure := self._control.greet().failures.get(child):
            raise UnfitEnvironmentError(f"{failure}; see: raftdeck doctor")

    if TYPE_CHECKING:
        client: ClientVerbs
    else:

        def client(self, *, region: str = "") -> Client:
            """Return a new client of this cluster. The caller closes it.

            `client` also has the faults of etcd's and Kafka's clients: `cluster.client.hang("leader")`.
            """
            from cluster.client.api import Client, timeout_for

            endpoints = self.endpoints(region=region)
            return Client(endpoints, timeout_for(endpoints))


def observe_clients(cluster: LocalCluster, *, is_on: bool) -> None:
    """Choose whether new clients of `cluster` note when they have requests, so that a test knows which faults they met."""
    cluster._observes_clients = is_on


def set_explorer(cluster: LocalCluster, explorer: Explorer) -> None:
    """Enable `cluster.explore`, which passes its settings to `explorer`. The pytest fixture calls this."""
    cluster._explorer = explorer


def set_service_starter(cluster: LocalCluster, starter: ServiceStarter) -> None:
    """Enable `cluster.service`. A `Deck` calls this."""
    cluster._service_starter = starter


def run_gateway_task(cluster: LocalCluster, task: protocol.GatewayTask) -> None:
    """Bring the gateways into a known state for a test (see `protocol.GatewayTask`). Raises `CommandError`."""
    cluster._control.request(protocol.RunGatewayTask(task), ACT_TIMEOUT_S)


def ask_nodes(
    cluster: LocalCluster,
    question: protocol.Question,
    arguments: Mapping[int, Mapping[str, object]],
) -> dict[int, Any]:
    """Ask each node in `arguments` a question about its log entries, with that node's arguments.

    Return the answers by node, without the nodes that do not answer. Raises `CommandError`.
    """
    return cluster._control.request(protocol.AskNodes(question, arguments))


def outline_of(cluster: LocalCluster) -> Outline:
    """Return the settings that short commands need. This is much cheaper than the first use of `cluster.emulator.spec`."""
    return msgspec.json.decode(cluster._document.json, type=Outline)


def node_error(part: status.nodes.NodeFrame, *, names: NodeNames = NUMBERED) -> CommandError:
    """Return the error that explains why a node does not run: how it ended, and its last line of output."""
    process = part.process
    # With neither an exit code nor a signal, no process could be started. `last_log` then has the reason.
    if process.state is ProcessState.CRASHED and process.exit_code is process.signal is None:
        return UnfitEnvironmentError(process.last_log[-1])
    how = f"signal {process.signal}" if process.signal else f"exit {process.exit_code}"
    last_output = process.last_log[-1] if process.last_log else "no output"
    if process.state is not ProcessState.CRASHED:
        return OperationFailedError(f"{names(part.node)} was {process.state.value} meanwhile")
    return CommandError(
        exit_of_node(process.exit_code), f"{names(part.node)} ended with {how}: {last_output}"
    )


def remove_leftovers() -> list[str]:
    """Remove the run directories of dead supervisors; return their names."""
    return [run.name for run in list_runs() if run.leftover and remove_leftover(run)]
