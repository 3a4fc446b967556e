"""What the supervisor does for one kind of node. A kind overrides what it needs (`cluster.emulator.kind.protocol.Code`)."""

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
    """The defaults fit a process that only answers the admin lane. Main thread; no method blocks."""

    select_s: float = 2.0
    """How long a selector waits for the leader of a new partition."""
    _has_network = False

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        processes: Mapping[int, NodeProcess],
        events: EventLog,
    ) -> None:
        self._spec, self._run_dir, self._processes, self._events = spec, run_dir, processes, events

    @classmethod
    def occupy(
        cls,
        spec: ClusterSpec,  # noqa: ARG003
        run_dir: Path,  # noqa: ARG003
        program: NodeProgram,  # noqa: ARG003
    ) -> contextlib.AbstractContextManager[object]:
        """Hold what the cluster needs beside its directories, as long as it runs. Raises `CommandError`."""
        return contextlib.nullcontext()

    def open(self) -> None:
        """Prepare for the first start of a node. Raises `CommandError`."""

    def follow_network(self, spec: ClusterSpec) -> None:
        """Publish the hardware and the learners, before the nodes start and after each change. Raises OSError."""
        mark_learners(self._run_dir, spec.learners)
        has_network = spec.hardware.has_network
        write_network(self._run_dir, texts_of(spec) if spec.hardware else None)
        if has_network and not self._has_network and (text := self.unmetered_traffic()):
            self._events.add("doubt", text, cause="system")
        self._has_network = has_network

    def unmetered_traffic(self) -> str:
        """Say what the emulated network leaves out, if anything."""
        if self._spec.guests:
            return "the emulated network leaves out messages to services such as lin-kv"
        if self._spec.apis:
            return "for the clients of a gateway, the emulated NIC counts raftdeck's own encoding of their requests"
        return ""

    @property
    def descriptors(self) -> dict[int, zmq.PollEvent]:
        """What `step` waits for, with the flags of ZeroMQ's poller."""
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
        """Wait until a node that has answered or ended is ready. Return a note, or raise why it has ended."""
        yield from ()
        process = self._processes[node]
        if (exited := process.exited) is not None:
            lines = process.log.last_lines(1)
            words = lines[0] if lines else f"no output; see {process.log.path}"
            text = f"{self._spec.names(node)} ended with {exited}: {words}"
            raise CommandError(exit_of_node(exited.code), text)
        return None

    def prepare_restart(
        self, node: int, program: NodeProgram, faults: Callable[[int], list[FaultTruth]]
    ) -> str:
        """After `NodeExit.DECLARED_EXIT`, return why that is a crash; "" if not. `faults` is `Faults.begun`."""
        return "only a real server may exit on purpose"

    def stops_last(self, nodes: Sequence[int], look: Callable[[], ClusterFrame]) -> list[int]:
        """Return those of the nodes that may only be stopped when the others have ended."""
        return []
