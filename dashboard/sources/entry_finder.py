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
        """`before` is the status before the put was sent."""
        self.group = group = group_of(key, before.groups)
        self._operands = key, value
        self._after = max((s.commit for p in before.nodes if (s := p.group(group))), default=0)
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
                        if is_same and index > self._after:
                            self._copies.setdefault(node, Copy(index, header.term, sight.position))
        return self._copies.get(node)
