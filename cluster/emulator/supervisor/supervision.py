"""What the supervisor does for one kind of node. A kind overrides what it needs (`cluster.emulator.hooks`)."""

import contextlib
from collections.abc import Callable, Generator, Mapping, Sequence
from pathlib import Path
from typing import Any

import zmq

from cluster.common.exits import CommandError, UsageError, exit_of_node
from cluster.common.files.network import write_network
from cluster.common.files.paths import mark_learners
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status import raft_messages
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.children.processes import NodeProcess, NodeProgram
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.observer import Observer
from node.hardware.notation import texts_of


class Supervision:
    """The supervisor's calls for a kind of node. The defaults fit a process that only answers on the admin channel.

    The supervisor enters `occupy`, calls `open` before the first node starts, `step` in each turn of its loop, and
    `close` at its end. All methods run on its main thread, so none may block.
    """

    select_s: float = 2.0
    """How long a selector waits for the leader of a new partition."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        processes: Mapping[int, NodeProcess],
        events: EventLog,
    ) -> None:
        self._spec = spec
        self._run_dir = run_dir
        self._processes = processes
        self._events = events
        self._has_network = False
        """Whether the network was emulated at the last `follow_network`."""

    @classmethod
    def occupy(
        cls,
        spec: ClusterSpec,  # noqa: ARG003
        run_dir: Path,  # noqa: ARG003
        program: NodeProgram,  # noqa: ARG003
    ) -> contextlib.AbstractContextManager[object]:
        """Return a context that reserves what the cluster needs besides its directories, such as ports. Raises `CommandError`."""
        return contextlib.nullcontext()

    def open(self) -> None:
        """Prepare for the first start of a node. Raises `CommandError`."""

    def follow_network(self, spec: ClusterSpec) -> None:
        """Write the emulated hardware and the learners to the run directory. Raises OSError.

        Called before the nodes start, and after each change. When network emulation begins, warn of traffic that it
        misses.
        """
        mark_learners(self._run_dir, spec.learners)
        has_network = spec.hardware.has_network
        write_network(self._run_dir, texts_of(spec) if spec.hardware else None)
        is_newly_emulated = has_network and not self._has_network
        if is_newly_emulated and (warning := self.unmetered_traffic()):
            self._events.add("doubt", warning, cause="system")
        self._has_network = has_network

    def unmetered_traffic(self) -> str:
        """Return a warning about traffic that the emulated network does not count; "" if it counts all."""
        if self._spec.guests:  # the nodes are a user's program
            return "the emulated network leaves out messages to services such as lin-kv"
        if self._spec.apis:
            return "for the clients of a gateway, the emulated NIC counts raftdeck's own encoding of their requests"
        return ""

    @property
    def descriptors(self) -> dict[int, zmq.PollEvent]:
        """The file descriptors that wake the supervisor's loop for `step`, with the flags of ZeroMQ's poller."""
        return {}

    def step(self) -> None:
        """Do the work of one turn of the supervisor's loop."""

    def close(self) -> None:
        """Release what `open` has taken. All nodes have ended."""

    def describe(self, kind: str, fields: Mapping[str, Any]) -> tuple[str, str]:
        """Return the family and the summary of a recorded message."""
        return raft_messages.describe(kind, fields)

    def report(self) -> Any:
        """Return what the nodes have reported beside their status, as plain values."""
        raise UsageError(f"cluster {self._spec.name!r} runs no program of your own")

    def await_start(self, node: int, observer: Observer) -> Generator[None, None, str | None]:
        """Wait until a starting node is ready, after its process has answered or ended.

        Return a note for the user, if any. Raises `CommandError` if the process has ended.
        """
        yield from ()  # a generator, because subclasses wait
        process = self._processes[node]
        if (exited := process.exited) is not None:
            lines = process.log.last_lines(1)
            last_output = lines[0] if lines else f"no output; see {process.log.path}"
            text = f"{self._spec.names(node)} ended with {exited}: {last_output}"
            raise CommandError(exit_of_node(exited.code), text)
        return None

    def prepare_restart(
        self, node: int, program: NodeProgram, faults: Callable[[int], list[FaultTruth]]
    ) -> str:
        """Prepare to restart a node that has exited on purpose (`NodeExit.DECLARED_EXIT`).

        Return "" if it may restart, and otherwise why the exit counts as a crash. `faults` is `Faults.begun`.
        """
        return "only a real server may exit on purpose"

    def stops_last(self, nodes: Sequence[int], look: Callable[[], ClusterFrame]) -> list[int]:
        """Return those of `nodes` that must stop after the others. `look` returns the newest status of the cluster."""
        return []
