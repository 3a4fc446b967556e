"""What the supervisor does for real servers: it reserves their ports, and waits until they are ready."""

import contextlib
import os
import re
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, override

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.arrivals import PAUSED_FILE, THAW_S
from cluster.common.files.endpoints import Published
from cluster.emulator.faults.table import ENDING_NODES
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import is_ready
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProcess, NodeProgram
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.observer import Observer
from cluster.emulator.supervisor.supervision import Supervision
from cluster.external.loopback import held_loopback
from cluster.kinds.server.cut_off import restart_mark
from cluster.kinds.server.launch import server_in
from cluster.kinds.server.layout import has_private_loopback, reserved_layout
from cluster.kinds.server.starting import STATUS_S, last_lines, last_output, start_error
from node.system import cluster_time
from wal.common.system.clock import monotonic, monotonic_ns

HINDERED_START_S: Final = 1.0
"""Most servers that cannot start say so within this time."""
KAFKA_SELECT_S: Final = 10.0
"""A new topic must reach a real broker, and then the reader of its status. A busy JVM takes seconds."""
_SEPARATING: Final = ("net-", "pause", "throttle", DECLARED)
"""How the names of verbs begin."""


def may_cut_off(fault: FaultTruth, node: int) -> bool:
    """Tell whether a fault can take a node's peers away. A cut between two others may cost it its leader."""
    if fault.action in ENDING_NODES:
        return any(other != node for other in fault.nodes)
    return fault.action.startswith(_SEPARATING)


@contextlib.contextmanager
def occupy_ports(spec: ClusterSpec, run_dir: Path, program: NodeProgram) -> Iterator[None]:
    """Reserve the ports of real servers, keep other users away from them, and publish those of their API."""
    if (server := program.server) is None:
        yield
        return
    names = {node: server.of_node(node).recipe.ports for node in spec.node_ids}
    with contextlib.ExitStack() as held:
        if has_private_loopback(spec.open_to, has_switch=spec.kind.has_switch):
            held.enter_context(held_loopback(run_dir))
        layout = held.enter_context(reserved_layout(spec, names))
        for api in spec.apis:
            Published({node: next(iter(x.values())).outer for node, x in layout.items()}).write(
                run_dir, api
            )
        yield


class ServerSupervision(Supervision):
    """See `Supervision`."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        processes: Mapping[int, NodeProcess],
        events: EventLog,
    ) -> None:
        super().__init__(spec, run_dir, processes, events)
        self._is_paused = False
        if spec.kafka:
            self.select_s = KAFKA_SELECT_S

    @classmethod
    @override
    def occupy(
        cls, spec: ClusterSpec, run_dir: Path, program: NodeProgram
    ) -> contextlib.AbstractContextManager[object]:
        """See `Supervision`."""
        return occupy_ports(spec, run_dir, program)

    @override
    def unmetered_traffic(self) -> str:
        """See `Supervision`."""
        return (
            "behind the proxy, the emulated network leaves out UDP, and TCP's handshake, slow start and"
            " acknowledgements; --network packets has them"
        )

    @override
    def step(self) -> None:
        """Tell the proxies whether a node is frozen, or has just been."""
        since_ns = monotonic_ns() - THAW_S * 1e9
        is_paused = any(
            x.state is ProcessState.FROZEN or x.thawed_ns > since_ns
            for x in self._processes.values()
        )
        if is_paused != self._is_paused:
            self._is_paused, mark = is_paused, self._run_dir / PAUSED_FILE
            with contextlib.suppress(OSError):  # a verdict then claims fewer requests
                (mark.touch if is_paused else mark.unlink)()

    @override
    def await_start(self, node: int, observer: Observer) -> Generator[None, None, str | None]:
        """See `Supervision`. A server may need a majority to become ready, so without one, return a note."""
        process, name, began = self._processes[node], self._spec.names(node), monotonic()
        while process.alive:
            observer.poll(began)
            frame = observer.newest_frame(os.getpid())
            if is_ready(frame.node(node)):
                return None
            is_hindered = any(map(_lacks_majority, frame.by_part())) or any(
                x.links for x in frame.faults
            )
            waited_s = monotonic() - began
            if is_hindered and waited_s > HINDERED_START_S:
                return f"{name} runs, but is not ready yet; it may need other nodes"
            if waited_s > self._spec.start_timeout_ms / 1000:
                text = f"{name} runs, but is not ready after {waited_s:.0f} s"
                raise UnfitEnvironmentError(f"{text}\n{last_lines(self._spec, node)}")
            while monotonic() < began + waited_s + STATUS_S:
                yield
        raise start_error(self._spec, node)

    @override
    def prepare_restart(
        self, node: int, program: NodeProgram, faults: Callable[[int], list[FaultTruth]]
    ) -> str:
        """See `Supervision`."""
        table = server_in(program).of_node(node).recipe.cut_off
        assert table is not None  # without it, the wrapper never reports a declared exit
        recent = faults(cluster_time.unix_ms() - round(1000 * table.within_s))
        is_peer_down = any(not x.alive and x.cause == "user" for x in self._processes.values())
        if not (is_peer_down or any(may_cut_off(fault, node) for fault in recent)):
            return f"no fault has cut it off in the last {table.within_s:g} s (cut_off.within_s)"
        if not re.search(table.expect, last_output(self._spec, node), re.MULTILINE):
            return "its output does not match cut_off.expect"
        with contextlib.suppress(OSError):  # the start fails too, and says why
            restart_mark(self._run_dir, node).touch()
        return ""

    @override
    def stops_last(self, nodes: Sequence[int], look: Callable[[], ClusterFrame]) -> list[int]:
        """See `Supervision`. etcd's leader would wait 7 s to hand over to a member that is stopping too."""
        parts = [part for part in self._spec.parts if not set(part.nodes).isdisjoint(nodes)]
        if parts[1:]:  # an application gives up its lease while its store still runs
            first = next((part for part in parts if part.serves_clients), parts[-1])
            return [node for node in nodes if node not in first.nodes]
        if parts and parts[0].api == "etcd":
            return [node for node in nodes if node == look().of_part(parts[0]).leader()]
        leader = look().leader() if self._spec.etcd else None
        return [node for node in nodes if node == leader]


def _lacks_majority(frame: ClusterFrame) -> bool:
    running = sum(part.process.state is ProcessState.RUNNING for part in frame.nodes)
    return 2 * running <= len(frame.nodes)
