"""The supervisor: one process per cluster, parent of its nodes.

    python -P -m cluster.emulator.supervisor.main --spec FILE|- --data-dir DIR --run-dir DIR
        [--lifeline-fd N] [--report-fd N] [--node-program JSON] [--gateway-installations JSON]

Its main thread has one poller. The poller waits for the control socket, frame subscriptions, the
nodes' admin lanes, the launcher's lifeline, and a pipe that signals write to (SIGCHLD among them).
Nothing in the loop blocks. Work that takes time is an `Operation`, and the loop runs one step of it
per turn.

If the supervisor dies, its children die too (`cluster.emulator.supervisor.children.starter`). The
supervisor stops its cluster cleanly on SIGTERM (`raftdeck down`), SIGINT or SIGHUP, and when a
launcher in the foreground dies. A detached supervisor keeps running after its launcher has ended.

A *turn* is one pass of the loop. A *frame* is the status of the whole cluster at one time. A *knob* is a setting that
`raftdeck tune` changes, and a *sweep* tries several values of one. The *lifeline* is a descriptor that shows the end
of the launcher. *Leaving* means that the whole cluster is shutting down.

`protocol` declares the requests of the control socket, and `router` serves them. Frames are published on an XPUB
socket, see `cluster.emulator.supervisor.observe.publisher`.
"""

import gc

if __name__ == "__main__":
    gc.disable()  # until the code is loaded, a collection finds next to nothing

import argparse
import contextlib
import os
import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import zmq

from cluster.common.exits import (
    CommandError,
    Exit,
    UnfitEnvironmentError,
)
from cluster.common.files.endpoints import Api
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.annotator import FrameAnnotator
from cluster.emulator.supervisor.children.gateways import Gateways
from cluster.emulator.supervisor.children.installation import Installation
from cluster.emulator.supervisor.children.processes import NodeProcess, NodeProgram
from cluster.emulator.supervisor.children.sidecars import sidecars_of
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.control_server import ControlServer
from cluster.emulator.supervisor.dispatch import Dispatcher
from cluster.emulator.supervisor.events import EventLog, MessageEvents
from cluster.emulator.supervisor.frame_schedule import FrameSchedule
from cluster.emulator.supervisor.hosts.connection import connect
from cluster.emulator.supervisor.inject.damage import put_back
from cluster.emulator.supervisor.inject.faults import Faults
from cluster.emulator.supervisor.inject.own_files import forget_earlier_run
from cluster.emulator.supervisor.launch import start_failure
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.node_table import NodeTable
from cluster.emulator.supervisor.observe.abandoned import AbandonedTransactions
from cluster.emulator.supervisor.observe.machine import MachineMeter
from cluster.emulator.supervisor.observe.messages import MessageCollector
from cluster.emulator.supervisor.observe.observer import Observer, ObserverLinks
from cluster.emulator.supervisor.observe.publisher import Publisher, recorder_of
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.emulator.supervisor.own_load import OwnLoad
from cluster.emulator.supervisor.protocol import AnyRequest, Tune
from cluster.emulator.supervisor.rolling import RollingRestarts
from cluster.emulator.supervisor.router import RequestRouter
from cluster.emulator.supervisor.sockets import Sockets
from cluster.emulator.supervisor.startup import (
    catch_signals,
    check_descriptors,
    occupy_directories,
    parse_arguments,
    read_spec,
    report,
    reset_signals,
)
from cluster.emulator.supervisor.stop_causes import StopCauses
from cluster.emulator.supervisor.sweeper import Sweeper
from cluster.emulator.supervisor.tuning import Tuning
from cluster.emulator.supervisor.write_times import WriteTimes
from cluster.external.tracer.host_disk import forget_unsynced
from node.console import say
from node.exits import NodeExit
from node.process.assertions import NO_ASSERTIONS
from node.transport.tcp import make_key

STEP_MS: Final = 5
"""How often the loop steps waiting operations if nothing else wakes it."""


class Supervisor:
    """Owns the parts that run one cluster, and steps them in turn.

    It exists only while the process holds the locks of the data directory and the run directory.
    """

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        program: NodeProgram,
        starter: Starter,
        stop_causes: StopCauses,
    ) -> None:
        """Build and connect the parts; `open` starts the nodes. `starter` launches the child processes."""
        self._spec = spec
        self._starter = starter
        self._stop_causes = stop_causes
        self._events = EventLog()
        self._sockets = Sockets(run_dir)
        self._nodes = NodeTable(spec, run_dir, program, starter, self._sockets)
        self._observer = Observer(
            spec,
            self._processes,
            self._nodes.pool,
            self._events,
            links=self._links(),
            run_dir=run_dir,
        )
        self._gateways = Gateways(spec, run_dir, self._processes, self._events, starter)
        self._operations = Operations(
            spec, self._processes, self._observer, self._events, self._gateways, program=program
        )
        self._members = Members(spec, self._operations, self._add_node, self._remove_node)
        self._faults = Faults(self._operations, self._members, run_dir)
        dispatcher = Dispatcher(self._operations, self._members, self._faults)
        self._abandoned = AbandonedTransactions(
            lambda: self._observer.frame(os.getpid()), self._faults.endpoints
        )
        self._supervision = self._operations.supervision
        self._message_events = MessageEvents(
            self._events, spec.groups, self._operations.fresh_frame
        )
        self._messages = MessageCollector(
            self._processes,
            self._observer.tell,
            self._faults.begun,
            self._supervision.describe,
            on_rare=self._message_events.take,
        )
        self._publisher = Publisher(
            self._sockets.frames,
            self._observer,
            self._events,
            recorder_of(spec),
            messages=self._messages.log,
            on_frame=self._gateways.see,
        )
        self._sidecars = sidecars_of(spec, run_dir, self._events, starter)
        self._load = OwnLoad(self._operations, run_dir, starter)
        self._write_times = WriteTimes(self._operations)
        rolls = RollingRestarts(dispatcher, self._members)
        self._tuning = Tuning(dispatcher, self._members, run_dir, self._load, rolls)
        self._sweeper = Sweeper(self._operations, self._tuning)
        self._annotator = self._new_annotator()
        self._schedule = self._new_schedule()
        router = self._new_router(dispatcher, rolls)
        self._control = ControlServer(self._sockets.control, spec.name, router)
        self._leaving: Operation | None = None
        """The operation that stops the cluster; None until the shutdown begins."""

    @property
    def _processes(self) -> Mapping[int, NodeProcess]:
        return self._nodes.processes

    def _links(self) -> ObserverLinks:
        """Return the observer's calls to the parts that are built after it. The lambdas look them up late."""
        return ObserverLinks(
            standing_faults=lambda: self._faults.standing(),  # noqa: PLW0108
            with_knobs=lambda frame: self._annotator.annotate(frame),  # noqa: PLW0108
            is_recording=lambda: self._publisher.is_recording,
            on_report=lambda node, report: self._messages.take(node, report),  # noqa: PLW0108
        )

    def _new_annotator(self) -> FrameAnnotator:
        """Build the part that adds the knobs and the supervisor's own measurements to each frame."""
        return FrameAnnotator(
            tuning=self._tuning,
            load=self._load,
            sweeper=self._sweeper,
            write_times=self._write_times,
            machine=MachineMeter(),
            events=self._events,
        )

    def _new_schedule(self) -> FrameSchedule:
        """Build the part that decides when to poll the nodes and when to publish a frame."""
        return FrameSchedule(
            groups=self._spec.groups,
            processes=self._processes,
            observer=self._observer,
            publisher=self._publisher,
            messages=self._messages,
            gateways=self._gateways,
        )

    def _new_router(self, dispatcher: Dispatcher, rolls: RollingRestarts) -> RequestRouter:
        """Build the part that serves the requests of the control socket."""
        return RequestRouter(
            operations=self._operations,
            members=self._members,
            faults=self._faults,
            dispatcher=dispatcher,
            tuning=self._tuning,
            rolls=rolls,
            sweeper=self._sweeper,
            load=self._load,
            write_times=self._write_times,
            messages=self._messages,
            publisher=self._publisher,
            sidecars=self._sidecars,
        )

    # --- begin and end ----------------------------------------------------------------

    def open(self, gateway_installations: Mapping[Api, Installation]) -> None:
        """Bind the sockets, start the gateways, and start every node without waiting for it."""
        self._sockets.bind(lambda: len(self._processes))
        if self._spec.tcp_port:
            make_key(self._spec.data_dir)
        self._supervision.follow_network(self._spec)
        self._supervision.open()
        self._gateways.open(gateway_installations)  # first, because they load the most code
        # If the last supervisor died during a fault, restore intact directories, and report interrupted power cuts.
        for node in self._spec.node_ids:
            put_back(self._spec.node_dir(node))
            if doubt := forget_earlier_run(self._spec.node_dir(node)):
                text = f"the files of {self._spec.names(node)} are in doubt: {doubt}"
                self._events.add("doubt", text, cause="system", node=node)
            self._operations.begin(node, "system")
        # One node may be called n0, although its directory has its real number. With `on`, that is on another host.
        if self._spec.names.zero and not self._spec.on:
            self._link_name(self._spec.names.zero)

    def _link_name(self, node: int) -> None:
        """Make a symbolic link from the name that commands print for a node, such as n0, to the node's directory."""
        link = self._spec.data_dir / self._spec.names(node)
        try:
            if link.is_symlink():
                link.unlink()
            link.symlink_to(self._spec.node_dir(node).name)
        except OSError as error:
            say(f"cannot make the link {link}: {error.strerror}")

    def run(self) -> None:
        """Serve until the cluster has ended. When this returns, no node is running."""
        self._schedule.start()
        while not self._turn():
            pass
        self._observer.receive()  # the nodes' last reports about their messages

    def close(self) -> None:
        """Kill the nodes that still run after a failure, restore damaged files, and close all parts."""
        self._gateways.close()
        self._end_load()
        for sidecar in self._sidecars:
            sidecar.close()
        self._nodes.kill_all()
        self._faults.close()
        for node in self._operations.damaged:
            put_back(self._spec.node_dir(node))
        for node in self._processes:
            with contextlib.suppress(OSError):  # if this fails, the next start does it
                forget_unsynced(self._spec.node_dir(node))
        self._messages.close()
        self._supervision.close()
        self._publisher.close()
        self._nodes.pool.close()
        self._sockets.close()

    def _end_load(self) -> None:
        """Close the sweeper, the tuning and the built-in load generator, so that nothing starts the load again."""
        self._sweeper.close()
        self._tuning.close()
        self._load.close()

    # --- one turn ---------------------------------------------------------------------

    def _turn(self) -> bool:
        """Wait for input or a timeout, then let every part do one step. Return True when the cluster has ended."""
        self._watch_descriptors()
        ready = dict(self._sockets.poller.poll(self._timeout_ms()))
        self._supervision.step()
        self._starter.receive(ready)
        signals = self._stop_causes.read_signals(ready)
        if signal.SIGCHLD in signals:
            self._reap_children()
        self._observer.receive(ready)
        if self._publisher.take_subscriptions():
            self._schedule.poll_soon()
        self._control.take_requests()
        if reason := self._stop_causes.check_signals(signals):
            self._leave(reason)
        if reason := self._stop_causes.check_lifeline(ready):
            self._leave(reason)
        if self._schedule.is_poll_due():
            self._poll()
        self._messages.step()
        self._message_events.step()
        if self._schedule.publish_if_answered():
            self._abandoned.step()
        self._members.step()
        self._faults.step()
        if failure := self._load.step():
            self._tuning.stop_load(failure)
        self._tuning.follow_members()
        self._sweeper.step()
        self._write_times.step()
        self._tuning.step()
        self._control.step()
        self._gateways.step(ready, self._members.spec.learners)
        self._publisher.publish_events()
        return self._step_leaving()

    def _poll(self) -> None:
        """Run the periodic checks: of the cluster's files, the sidecars, and the nodes with their output."""
        if self._leaving is None and (reason := self._stop_causes.check_files(self._processes)):
            self._leave(reason)
        for sidecar in self._sidecars:
            sidecar.step()
        self._schedule.poll()
        for process in self._processes.values():
            process.log.rotate()

    def _timeout_ms(self) -> int:
        """Return how long the poller may sleep before some part needs its next step."""
        if self._messages.has_work:
            return 0
        # A request, the shutdown or a fault (`next_ns` is 0) is in progress, and needs frequent steps.
        if self._control.is_busy or self._leaving is not None or not self._faults.next_ns:
            return STEP_MS
        due_s = min(self._schedule.due_s, self._faults.next_ns / 1e9)
        return max(0, int((due_s - time.monotonic()) * 1000) + 1)  # rounded up, to not wake early

    def _watch_descriptors(self) -> None:
        """Update the poller with the descriptors that the parts currently wait for."""
        readers = (
            self._gateways.descriptors | self._starter.descriptors | self._stop_causes.descriptors
        )
        wanted = dict.fromkeys(readers, zmq.POLLIN) | self._supervision.descriptors
        self._sockets.watch_descriptors(wanted)

    # --- nodes ------------------------------------------------------------------------

    def _reap_children(self) -> None:
        """After SIGCHLD, deal with the nodes and sidecars that have ended, and restart nodes whose host is back."""
        self._starter.reap()
        self._supervision.step()  # read a process's last report before recording its end
        for process in self._processes.values():
            self._reap(process)
        if self._leaving is None:
            for node in self._nodes.returned():
                self._operations.begin(node, "system")
        for sidecar in self._sidecars:
            sidecar.step()

    def _reap(self, process: NodeProcess) -> None:
        """If a node's process has ended, report that. Restart a server that has exited on purpose, where allowed."""
        if (exited := process.reap()) is None:
            return
        if not self._spec.kind.lacks("messages"):
            self._messages.ended(process, self._spec.names)
        # A real server's recipe can declare exit codes with which the server ends itself when it is cut off.
        exited_on_purpose = exited.code == NodeExit.DECLARED_EXIT and process.cause == "system"
        if (
            not exited_on_purpose
            or self._leaving is not None
            or process.node in self._operations.damaged
        ):
            self._operations.report_end(process)
        elif refusal := self._supervision.prepare_restart(
            process.node, self._nodes.program, self._faults.begun
        ):
            self._operations.report_end(process, remark=refusal)
        else:
            self._operations.revive(process)

    def _add_node(self, spec: ClusterSpec, node: int) -> None:
        """Prepare a new member. Its process is started later."""
        process = self._nodes.add(spec, node)
        process.home.configure(self._tuning.settings)
        self._observer.add(node)

    def _remove_node(self, node: int) -> None:
        """Forget a node that has ended."""
        self._observer.remove(node)
        self._nodes.remove(node)

    # --- leaving ----------------------------------------------------------------------

    def _leave(self, why: str) -> None:
        """Begin to stop the cluster. Running operations are given up."""
        if self._leaving is not None:
            return
        self._events.begin_shutdown()
        self._events.add("down", f"cluster is shutting down: {why}", cause="system")
        self._control.give_up(self._aftermath)
        self._faults.give_up()
        self._end_load()
        self._leaving = self._faults.end_and_then(self._operations.stop_all())

    def _aftermath(self, request: AnyRequest) -> str:
        """Return the message for a request that the shutdown interrupts: what of it survives until the next start.

        Only what `Members` has stored survives, such as the membership and the engine.
        """
        members = "a membership change that has begun continues at the next start"
        if not isinstance(request, Tune):
            return f"the command may have begun, and {members}"
        stored = self._members.spec
        engine = f" with the engine {stored.engine}, and" if stored.kind.runs_raft else ""
        return (
            f"this change is given up. The next start is{engine} without the other knobs that"
            f" you have turned, so repeat the command then. Only {members}"
        )

    def _step_leaving(self) -> bool:
        """Run one step of the shutdown, if it has begun. Return True when it has finished or failed."""
        if self._leaving is None:
            return False
        try:
            next(self._leaving)
            return False
        except StopIteration, CommandError:  # `close` kills the nodes that did not stop
            return True


# --- the process ----------------------------------------------------------------------


def supervise(spec: ClusterSpec, options: argparse.Namespace, starter: Starter) -> None:
    """Lock the data and run directories, and run the cluster until it ends. Only its data remains afterwards."""
    run_dir = options.run_dir
    check_descriptors(spec, spec.nodes)
    signal_pipe = catch_signals()
    if spec.on:
        connect(spec.on)  # first, so that a failure leaves no data directory
    with (
        occupy_directories(spec, run_dir) as stored,
        spec.kind.hooks.supervision_class().occupy(stored, run_dir, options.node_program),
    ):
        stop_causes = StopCauses(stored, run_dir, signal_pipe, options.lifeline_fd)
        supervisor = Supervisor(stored, run_dir, options.node_program, starter, stop_causes)
        with contextlib.closing(supervisor):
            supervisor.open(options.gateway_installations)
            report(options.report_fd, {"ok": True, "pid": os.getpid()})
            options.report_fd = None  # the launcher gets only one report, even after a later error
            supervisor.run()


def main(arguments: list[str] | None = None) -> int:
    """Run the supervisor's process, and report a failed start to the launcher. Return an `Exit` code."""
    options = parse_arguments(arguments)
    reset_signals()
    try:
        if NO_ASSERTIONS:  # an error message if Python runs with -O
            raise UnfitEnvironmentError(NO_ASSERTIONS)
        spec = read_spec(options.spec, options.data_dir)
        with contextlib.closing(Starter()) as starter:
            # With Ray (`on`), the remote hosts start the nodes, and this process may have children of Ray's.
            # So it then neither forks nodes from a preloaded process, nor reaps the orphans of wrapped servers.
            if not spec.on and (module := options.node_program.shared_module):
                starter.open_forker(module, options.run_dir)
            if not spec.on and options.node_program.kind.child:
                starter.reap_orphans()
            gc.enable()  # it was disabled while the code was loading
            supervise(spec, options, starter)
    except CommandError as error:
        report(options.report_fd, {"ok": False} | error.encode())
        sys.stderr.write(f"{error}\n")
        return int(error.exit_code)
    except Exception as error:  # the launcher may no longer see our stderr
        failure = start_failure(f"{type(error).__name__}: {error}")
        report(options.report_fd, {"ok": False} | failure.encode())
        raise
    return int(Exit.HELD)  # success


if __name__ == "__main__":
    code = main()
    if "ray" in sys.modules:  # its own exit would wait for a head that is dead
        os._exit(code)
    sys.exit(code)
