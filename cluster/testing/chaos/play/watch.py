"""Detects a moment (`scenario.moments`) in the frames of a cluster, or in the directories of its nodes.

A server tells nobody that it has reached a point of its recovery, so the watch compares what it sees with what it saw
before. It does that only while a fault waits. The node keeps running, so the fault follows some milliseconds later.
"""

import contextlib
import os
import re
import time
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, Protocol, runtime_checkable

from cluster.common.exits import UsageError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.testing.chaos.scenario.moments import Moment, Trigger
from node.faults.fields import FILES

FILES_MAX: Final = 5_000
"""Of one node. A look at so many takes about 30 ms."""
LOOK_S: Final = 0.002
FRAME_S: Final = 0.01
BUSY_S: Final = 0.5
"""The driver of a run sleeps 30 ms at each yield, so a watch on real nodes yields only this often."""
_READ_BYTES_MAX: Final = 1 << 20
_LOG: Final = "node.log"


class Framed(Protocol):
    """A real or simulated cluster."""

    def frame(self) -> ClusterFrame:
        """Return the state of all nodes."""


@runtime_checkable
class _Real(Protocol):
    @property
    def spec(self) -> ClusterSpec: ...

    def last_frame(self) -> ClusterFrame: ...


class _File(NamedTuple):
    size: int
    changed_ns: int


def claims_in(frame: ClusterFrame) -> set[tuple[int, int]]:
    """Return the number and the term of each node that claims to lead."""
    groups = ((part.node, part.group()) for part in frame.nodes if part.process.state.alive)
    return {(node, group.term) for node, group in groups if group and group.role == "leader"}


class Watch:
    """Reports each node once, for the first moment that it has after the watch was made."""

    def __init__(
        self,
        system: Framed,
        moment: Moment,
        now: Callable[[], float],
        nodes: Collection[int] = (),
        claims: set[tuple[int, int]] | None = None,
    ) -> None:
        """Without `nodes` it watches all. `claims` are the leaders that are not new. Raises `UsageError`."""
        self._system, self._moment, self._now, self._nodes = system, moment, now, nodes
        self._real = system if isinstance(system, _Real) else None
        if moment.trigger.needs_files and self._real is None:
            raise UsageError("a simulated node has no output and no directory to watch")
        if (
            self._real
            and self._real.spec.on
            and moment.trigger in (Trigger.CHANGES, Trigger.SHRINKS)
        ):
            raise UsageError("the files of the nodes are on other hosts")
        self.frame = self._new_frame()
        self._framed_s = self._yielded_s = now()
        self._starts = {part.node: part.process.starts for part in self.frame.nodes}
        self._claims = claims_in(self.frame) if claims is None else claims
        self._files: dict[int, dict[str, _File]] = {}
        """As they were at first, so that a temporary file does not count as one that shrinks."""
        self._offsets: dict[int, int] = {}
        self.due_s: dict[int, float] = {}
        """For each node that has had the trigger, the time of its moment."""
        self._reported: set[int] = set()
        for node in nodes or self._starts:
            if moment.trigger is Trigger.LOGS:
                with contextlib.suppress(FileNotFoundError):  # a fault of files moves it
                    self._offsets[node] = (self._directory(node) / _LOG).stat().st_size
            elif moment.trigger.needs_files:
                self._files[node] = self._listing(node)

    def take(self) -> list[int]:
        """Look, and return the nodes whose moment has come since the last call. Raises `CommandError`."""
        interval_s = 5 * FRAME_S if self._moment.trigger.needs_files else FRAME_S
        if self._real is None or self._now() >= self._framed_s + interval_s:
            self.frame, self._framed_s = self._new_frame(), self._now()
        for part in self.frame.nodes:
            is_watched = part.node in self._nodes or not self._nodes
            if is_watched and part.node not in self.due_s and self._is_triggered(part):
                self.due_s[part.node] = self._now() + self._moment.delay_s
        # A server without terms makes the same claim again after it has lost the lead.
        known = {x.node for x in self.frame.nodes if x.group() or not x.process.state.alive}
        present = claims_in(self.frame)
        self._claims = {x for x in self._claims if x in present or x[0] not in known}
        due = {node for node, at_s in self.due_s.items() if at_s <= self._now()} - self._reported
        self._reported |= due
        return sorted(due)

    def pause(self, busy_s: float = BUSY_S) -> Iterator[None]:
        """Wait until the next look."""
        if self._real is not None and self._now() < self._yielded_s + busy_s:
            time.sleep(LOOK_S)
        else:
            yield
            self._yielded_s = self._now()

    def _new_frame(self) -> ClusterFrame:
        """A fresh frame waits for the nodes that are starting, so only a status is worth it."""
        if self._real is None or self._moment.trigger in (Trigger.LEADS, Trigger.FETCHES):
            return self._system.frame()
        return self._real.last_frame()

    def _is_triggered(self, part: NodeFrame) -> bool:
        match self._moment.trigger:
            case Trigger.STARTS:
                # The process of a server's node is its host, which answers once it has started the server.
                has_begun = part.snapshot is not None or not self.frame.server
                is_new = part.process.starts > self._starts.get(part.node, 0)
                return is_new and part.process.state.alive and has_begun
            case Trigger.LEADS:
                return any(node == part.node for node, _ in claims_in(self.frame) - self._claims)
            case Trigger.FETCHES:
                return part.fresh and part.snapshot is not None and part.snapshot.fetch_size > 0
            case Trigger.LOGS:
                return any(re.search(self._moment.pattern, x) for x in self._new_lines(part.node))
        before = self._files.get(part.node, {})
        files = self._listing(part.node)
        if self._moment.trigger is Trigger.CHANGES:
            return files != before
        return any(files.get(path, _File(0, 0)).size < old.size for path, old in before.items())

    def _directory(self, node: int) -> Path:
        assert self._real is not None
        return self._real.spec.node_dir(node)

    def _listing(self, node: int) -> dict[str, _File]:
        own = self._directory(node) / (FILES if self.frame.kind.has_own_files else "")
        files = dict(islice(_files_in(str(own)), FILES_MAX + 1))
        if len(files) > FILES_MAX:
            raise UsageError(
                f"{own} has more than {FILES_MAX:,} files, which are too many to watch"
            )
        files.pop(str(self._directory(node) / _LOG), None)
        return files

    def _new_lines(self, node: int) -> list[str]:
        """Return the node's own lines. An unfinished one, such as "loading...", is read again next time."""
        try:
            with (self._directory(node) / _LOG).open("rb") as file:
                offset = self._offsets.get(node, 0)
                is_rotated = offset > file.seek(0, os.SEEK_END)
                start = file.seek(0 if is_rotated else offset)
                text = file.read(_READ_BYTES_MAX)
        except FileNotFoundError:
            return []
        is_full = len(text) == _READ_BYTES_MAX
        self._offsets[node] = start + (text.rfind(b"\n") + 1 or (len(text) if is_full else 0))
        lines = text.decode(errors="replace").splitlines()
        return [line for line in lines if not line.startswith("--- raftdeck")]


def _files_in(directory: str) -> Iterator[tuple[str, _File]]:
    # The node may remove a directory or a file at any time.
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with contextlib.suppress(OSError):
                if entry.is_dir(follow_symlinks=False):
                    yield from _files_in(entry.path)
                else:
                    status = entry.stat(follow_symlinks=False)
                    yield entry.path, _File(status.st_size, status.st_mtime_ns)
