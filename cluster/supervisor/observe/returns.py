"""Completes what nodes report about their way back, and tells each end in one event.

A node times its own phases (`node.status.return_meter`), so a slow supervisor does not change them. Only the time
until the node's code begins to run is added here.
"""

from __future__ import annotations

import contextlib
import time
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from cluster.supervisor.children.processes import NodeProcess
from cluster.supervisor.events import EventLog
from cluster.system.names import NUMBERED
from cluster.view.returns import CAUGHT_UP, WayBack, fetched_text, time_text
from node.status.metrics import NodeSnapshot
from node.status.returns import STARTING, ReturnPhase, ReturnSnapshot, progress_path


@dataclass(slots=True)
class _Life:
    """One process of a node."""

    spawned_ns: int
    is_founder: bool
    """Whether it began with the cluster. If it also has no log, it returns from nowhere."""
    incarnation: int = 0
    """The first one. A node can also restart within its process."""
    report: ReturnSnapshot | None = None
    way: WayBack | None = None


class ReturnWatch:
    """The newest return of each living process. Main thread."""

    def __init__(self, events: EventLog, founders: set[int], run_dir: Path | None) -> None:
        """`founders` are the nodes that start with the supervisor."""
        self._events, self._founders, self._run_dir = events, founders, run_dir
        self._lives: dict[int, _Life] = {}

    def forget(self, process: NodeProcess) -> None:
        """Note that a process has begun or ended. An unfinished return ends without an event."""
        self._lives.pop(process.node, None)
        if process.alive:
            self._lives[process.node] = _Life(process.spawned_ns, process.node in self._founders)
            self._founders.discard(process.node)
        elif self._run_dir is not None:
            with contextlib.suppress(OSError):  # only a death during a slow start leaves the file
                progress_path(self._run_dir, process.node).unlink()

    def take(self, snapshot: NodeSnapshot, clock_ahead_ns: int) -> None:
        """Take a status of the present process."""
        life, report, node = self._lives.get(snapshot.node), snapshot.returning, snapshot.node
        if life is None or report is None or report == life.report:
            return
        life.incarnation = life.incarnation or snapshot.incarnation
        is_start = (report.number, snapshot.incarnation) == (1, life.incarnation)
        life.report, life.way = report, None
        if is_start and life.is_founder and not snapshot.wal.recovered_frames:
            return
        report = replace(report, began_ns=report.began_ns - clock_ahead_ns)
        life.way = way = _way(node, report, life.spawned_ns if is_start else report.began_ns)
        if way.is_over:
            self._events.add(
                CAUGHT_UP, f"{NUMBERED(node)} {time_text(way)}", cause="system", node=node,
                effect=fetched_text(way), ago_s=max(0, time.time() - way.began_unix_ms / 1000 - way.seconds),
            )  # fmt: skip

    def of(self, process: NodeProcess) -> WayBack | None:
        """Return the present or last return of a node's process."""
        if (life := self._lives.get(process.node)) is None:
            return None
        if life.report is None and self._run_dir is not None:
            # The file may be missing or half written. Then the last reading stays.
            with contextlib.suppress(OSError, msgspec.DecodeError):
                text = progress_path(self._run_dir, process.node).read_bytes()
                pid, report = msgspec.json.decode(text, type=tuple[int, ReturnSnapshot])
                if pid == process.pid:
                    life.way = _way(process.node, report, life.spawned_ns)
        return life.way


def _way(node: int, report: ReturnSnapshot, began_ns: int) -> WayBack:
    phases = report.phases
    if (before_ns := report.began_ns - began_ns) > 0:
        before_ns += sum(phase.ns for phase in phases if phase.name == STARTING)
        phases = ReturnPhase(STARTING, before_ns), *(x for x in phases if x.name != STARTING)
    unix_ms = (time.time_ns() - time.monotonic_ns() + began_ns) // 1_000_000
    return WayBack(node, unix_ms, phases, report.phase, report.share, report.snapshots)
