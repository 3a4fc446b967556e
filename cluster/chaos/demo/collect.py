"""Follows the frames of a demo: totals per node, and the terms and leaders that were seen.

A node's counters start again at 0 after each restart. So the collector keeps the last value of each life and
adds them up. What a node counted between its last frame and its death is missing in the sum.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass
from pathlib import Path

from cluster.supervisor.control import FrameStream
from cluster.view.frames import ClusterFrame
from node.status.metrics import WalSnapshot

WAIT_S = 0.25


@dataclass(frozen=True, slots=True)
class NodeTotals:
    """The log of one node over all its lives in this run."""

    node: int
    lives: int
    fsyncs: int
    entries: int
    bytes_written: int

    @property
    def entries_per_fsync(self) -> float | None:
        """Entries per fsync (group commit); None before the first fsync."""
        return self.entries / self.fsyncs if self.fsyncs else None


class Collector:
    """A background thread that reads the supervisor's frames."""

    def __init__(self, run_dir: Path) -> None:
        """Subscribe to the cluster in `run_dir` and start collecting."""
        self._stream = FrameStream(run_dir)
        self._newest: dict[tuple[int, int, int], WalSnapshot] = {}
        self._leaders: dict[int, int] = {}
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._work, name="collector", daemon=True)
        self._thread.start()

    def take(self, frame: ClusterFrame) -> None:
        """Process one frame. The stream's thread calls this, and the caller for the last frame."""
        with self._lock:
            for part in frame.nodes:
                snapshot = part.snapshot
                if snapshot is None:
                    continue
                self._newest[part.node, snapshot.pid, snapshot.incarnation] = snapshot.wal
                group = snapshot.group(0)
                if group is not None and group.role == "leader":
                    self._leaders[group.term] = part.node

    def leaders(self) -> dict[int, int]:
        """Return the leader of every term that had one."""
        with self._lock:
            return dict(sorted(self._leaders.items()))

    def totals(self) -> list[NodeTotals]:
        """Return the sums per node."""
        with self._lock:
            lives: dict[int, list[WalSnapshot]] = {}
            for (node, *_), snapshot in sorted(self._newest.items()):
                lives.setdefault(node, []).append(snapshot)
        return [
            NodeTotals(
                node,
                len(parts),
                sum(part.fsyncs for part in parts),
                sum(part.entries for part in parts),
                sum(part.bytes_written for part in parts),
            )
            for node, parts in sorted(lives.items())
        ]

    def close(self) -> None:
        """Stop collecting."""
        self._stopping.set()
        self._thread.join()
        self._stream.close()

    def _work(self) -> None:
        while not self._stopping.is_set():
            frame = self._stream.newest(WAIT_S)
            if frame is not None:
                self.take(frame)
