"""Finds the entry of a put in the WALs of a running cluster. A client learns only its revision, and not its index."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cluster.client.core import group_of
from cluster.common.names import NUMBERED
from cluster.emulator.status.frames import ClusterFrame
from cluster.operate.wal_entries import Commits, Outline
from wal.errors import WalError
from wal.filesystem import OsFilesystem
from wal.frame import Kind
from wal.segment import number_of_position, position_at
from wal.tools.follow import Follower
from wal.tools.survey import Sight


@dataclass(frozen=True, slots=True)
class Copy:
    """An entry in the WAL of one node."""

    index: int
    term: int
    position: int
    """Of its frame."""


class EntryFinder:
    """Follows the WALs from where they ended before the put. For one thread."""

    def __init__(self, data_dir: Path, before: ClusterFrame, key: bytes, value: bytes) -> None:
        """Call it before the put is sent. `before` is the newest status."""
        self.group = group = group_of(key, before.groups)
        self._operands = key, value
        self._after = max((s.commit for p in before.nodes if (s := p.group(group))), default=0)
        self._states = [state for part in before.nodes if (state := part.last_group(group))]
        self._earlier: set[tuple[int, int]] = set()
        """Index and term of the equal puts that were written after that status, but before this one."""
        self._decoder = Outline("wal", defaultdict(Commits))
        self.starts = {
            part.node: part.snapshot.wal.durable_position
            for part in before.nodes
            if part.snapshot and part.group(group)
        }
        """By running node: where its WAL ended."""
        self._data_dir = data_dir
        self._followers: dict[int, Follower] = {}
        self._copies: dict[int, Copy] = {}
        self._is_sent = False
        for node in self.starts:
            self.look(node)
        self._is_sent = True

    def _is_new(self, index: int, term: int) -> bool:
        """Tell whether no node had an entry before the put. A follower may get an earlier attempt only now."""
        for state in self._states:
            runs = zip(state.log[::2], state.log[1::2], strict=True)
            if index <= state.last and term == max((t for at, t in runs if at <= index), default=0):
                return False
        return index > self._after and (index, term) not in self._earlier

    def look(self, node: int) -> Copy | None:
        """Read what is new. Return the first such entry that the node has not discarded."""
        start = self.starts.get(node, 0)
        if node not in self._followers:
            first = Sight(position_at(number_of_position(start), 0), None, None, None, False)
            directory = str(self._data_dir / NUMBERED(node) / "wal")
            self._followers[node] = Follower(OsFilesystem(), directory, first if start else None)
        with suppress(OSError, WalError):  # a fault has damaged or removed the log
            for sight in self._followers[node].added():
                header, known = sight.header, self._copies.get(node)
                if header is None or header.group != self.group or sight.position < start:
                    continue
                if known and header.kind is Kind.TRUNCATE and header.base_index <= known.index:
                    del self._copies[node]
                elif not known and header.kind is Kind.BATCH:
                    for index, action in self._decoder.decode(sight):
                        is_same = (action.kind, action.operands) == ("put", self._operands)
                        if is_same and not self._is_sent:
                            self._earlier.add((index, header.term))
                        elif is_same and self._is_new(index, header.term):
                            self._copies.setdefault(node, Copy(index, header.term, sight.position))
        return self._copies.get(node)
