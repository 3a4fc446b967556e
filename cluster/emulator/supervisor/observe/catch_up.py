"""Completes what nodes report about their catch-up, and tells each end in one event.

A node times its own phases (`node.status.catch_up_meter`), so a slow supervisor does not change them. Only what it
cannot see is added here: the time until its code begins to run, or from the end of a fault to the leader's first message.
"""

import contextlib
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.names import NUMBERED
from cluster.emulator.status.catch_up import CAUGHT_UP, CatchUp, fetched_text, time_text
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.events import EventLog
from node.status.catch_up import (
    PHASES,
    STARTING,
    WAITING,
    ReturnPhase,
    ReturnSnapshot,
    progress_path,
)
from node.status.metrics import NodeSnapshot
from node.system import cluster_time

NOTICED_NS_MAX: Final = 3_000_000_000
"""A return that begins later than this after the end of a fault has another cause."""
_NOTHING: Final = ReturnPhase(WAITING)


@dataclass(slots=True)
class _Life:
    """One process of a node."""

    spawned_ns: int
    is_founder: bool
    """Whether it began with the cluster. If it also has no log, it returns from nowhere."""
    incarnation: int = 0
    """The first one. A node can also restart within its process."""
    report: ReturnSnapshot | None = None
    way: CatchUp | None = None
    healed_ns: int = 0
    """When its last fault of the network ended."""
    unseen: ReturnPhase = _NOTHING
    """What came before the beginning of `report`."""


class CatchUpWatch:
    """The newest return of each living process. Main thread."""

    def __init__(self, events: EventLog, founders: set[int], run_dir: Path | None) -> None:
        """`founders` are the nodes that start with the supervisor."""
        self._events, self._founders, self._run_dir = events, founders, run_dir
        self._lives: dict[int, _Life] = {}

    def healed(self, nodes: set[int], at_ns: int) -> None:
        """Note that a fault of these nodes' links has ended."""
        for node in nodes & self._lives.keys():
            self._lives[node].healed_ns = at_ns

    def forget(self, process: NodeProcess) -> None:
        """Note that a process has begun or ended. An unfinished return ends without an event."""
        self._lives.pop(process.node, None)
        if process.alive:
            self._lives[process.node] = _Life(process.spawned_ns, process.node in self._founders)
            self._founders.discard(process.node)
        elif self._run_dir is not None:
            with contextlib.suppress(OSError):  # only a death during a slow start leaves the file
                progress_path(self._run_dir, process.node).unlink()

    def take(self, snapshot: NodeSnapshot, clock_ahead_ns: int, thawed_ns: int = 0) -> None:
        """Take a status of the present process."""
        life, report, node = self._lives.get(snapshot.node), snapshot.return_report, snapshot.node
        if life is None or report is None or report == life.report:
            return
        life.incarnation = life.incarnation or snapshot.incarnation
        is_start = (report.number, snapshot.incarnation) == (1, life.incarnation)
        began_ns = report.began_ns - clock_ahead_ns
        if is_start:
            life.unseen = ReturnPhase(STARTING, began_ns - life.spawned_ns)
        elif life.report is None or life.report.began_ns != report.began_ns:
            freed_ns = max(life.healed_ns, thawed_ns)
            is_first = life.report is None or life.report.began_ns - clock_ahead_ns < freed_ns
            waited = ReturnPhase(WAITING, began_ns - freed_ns)
            life.unseen = waited if is_first and waited.ns < NOTICED_NS_MAX else _NOTHING
        life.report, life.way = report, None
        if is_start and life.is_founder and not snapshot.wal.recovered_frames:
            return
        life.way = way = _way(node, replace(report, began_ns=began_ns), life.unseen)
        if way.is_over:
            self._events.add(
                CAUGHT_UP,
                f"{NUMBERED(node)} {time_text(way)}",
                cause="system",
                node=node,
                effect=fetched_text(way),
                ago_s=max(0, cluster_time.unix_s() - way.began_unix_ms / 1000 - way.seconds),
            )

    def of(self, process: NodeProcess) -> CatchUp | None:
        """Return the present or last return of a node's process."""
        if (life := self._lives.get(process.node)) is None:
            return None
        if life.report is None and self._run_dir is not None:
            # The file may be missing or half written. Then the last reading stays.
            with contextlib.suppress(OSError, msgspec.DecodeError):
                text = progress_path(self._run_dir, process.node).read_bytes()
                pid, report = msgspec.json.decode(text, type=tuple[int, ReturnSnapshot])
                if pid == process.pid:
                    life.way = _way(
                        process.node,
                        report,
                        ReturnPhase(STARTING, report.began_ns - life.spawned_ns),
                    )
        return life.way


def _way(node: int, report: ReturnSnapshot, unseen: ReturnPhase) -> CatchUp:
    phases, began_ns = report.phases, report.began_ns
    if unseen.ns > 0:
        named = {phase.name: phase for phase in phases}
        named[unseen.name] = replace(unseen, ns=unseen.ns + named.get(unseen.name, _NOTHING).ns)
        phases, began_ns = tuple(named[x] for x in PHASES if x in named), began_ns - unseen.ns
    unix_ms = (cluster_time.unix_ns() - time.monotonic_ns() + began_ns) // 1_000_000
    return CatchUp(node, unix_ms, phases, report.phase, report.share, report.snapshots)
