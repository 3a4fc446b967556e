"""Checks the logs on the disks of a cluster, each by itself and all against each other.

`wal.recover` checks each log: the checksum, sequence number and segment of every frame, and that no
durable frame is missing. It also compares the end of the log with the end that the node noted
outside of its directory (`node.storage.guard`), so it finds a log that was replaced by an older
copy. And the batches of each group must follow each other without a gap.

This module then checks, for each group:

* Terms never fall along a log (Raft figure 2: a leader only appends).
* Batches with the same term and base index have the same bytes on every node, and the same batch
  before them (Raft figure 3: log matching).
* A majority holds every entry that a node has released, with the same term. A released entry was
  applied, so it was committed (Raft figure 3: leader completeness; thesis §10.2.1).

All nodes must belong to one cluster, and no two may have the same number (a swapped disk).

The cluster may be running. Each log is read as it was at one moment, so another log may have been
read too early to hold a released entry. Therefore all logs are read again before that counts as a
failure. The commit index is not on the disk, so entries beyond the last released one cannot be
checked for it.
"""

import contextlib
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import load_spec
from cluster.testing.check.finding import Finding, Verdict
from node.exits import StartError
from node.storage.guard import LOG_ENDS, read_end
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import (
    BatchRef,
    CorruptLogError,
    FrameError,
    GroupLog,
    OsFilesystem,
    RecordHeader,
    Recovered,
    WalError,
)
from wal.filesystem import ReadFilesystem
from wal.frame import HEADER_BYTES, PREFIX_BYTES
from wal.recovery import refuse_lost
from wal.segment import number_of_position, offset_of_position, segment_name
from wal.tools.survey import recovered

REPLACE: Final = (
    "start the other nodes (raftdeck up --most), then: raftdeck node replace {};"
    " if most nodes are damaged, restore a backup or use raftdeck recover"
)
_SHOWN_MAX: Final = 10
_ATTEMPTS_MAX: Final = 3
"""A running node may delete a segment while it is being read."""
_Name = tuple[int, int]
"""(term, base index): identifies a batch in its group."""


@dataclass(frozen=True, slots=True)
class LogPlace:
    """A node's name, and where its log is."""

    name: str
    fs: ReadFilesystem
    directory: str
    known_end: int = 0
    """Position up to which the log is known to have been durable."""


@dataclass(slots=True)
class _Node:
    """One node's log."""

    name: str
    log: Recovered
    headers: dict[int, dict[_Name, bytes]] = field(default_factory=dict)
    """Per group, the header of each batch. It contains the checksum of the batch's bytes."""


def node_directories(directory: Path) -> list[Path]:
    """Return the node directories in a cluster's data directory, or a node's directory itself.

    This includes nodes that had a log once and have none now, but no removed nodes.
    """
    if _is_node(directory):
        return [directory]
    if not directory.is_dir():
        return []
    found = {path for path in directory.iterdir() if _is_node(path)}
    found |= {directory / path.stem for path in (directory / LOG_ENDS).glob("n*")}
    spec = load_spec(directory)
    if spec is not None:  # the directories of removed nodes may still be there
        spec.require_local("check")
        names = {spec.node_dir(node).name for node in spec.node_ids}
        found = {path for path in found if path.name in names}
    return sorted(found, key=lambda path: (len(path.name), path.name))


def _is_node(directory: Path) -> bool:
    """A restored node has only snapshots until its first start."""
    return (directory / "wal").is_dir() or any(directory.glob(f"{SNAPSHOT_DIRECTORY}/*.snap"))


def check_directory(directory: Path, *, lagging: bool = False) -> list[Finding]:
    """Check every log in the data directory of a cluster or a node. Raises OSError, CommandError."""
    fs = OsFilesystem()
    try:
        # Read the noted ends before the logs: a running node appends meanwhile.
        places = [
            LogPlace(path.name, fs, str(path / "wal"), read_end(path))
            for path in node_directories(directory)
        ]
    except StartError as error:
        raise UnfitEnvironmentError(str(error)) from None
    return check_logs(places, lagging=lagging)


def check_logs(places: Sequence[LogPlace], *, lagging: bool = False) -> list[Finding]:
    """Check the logs of all nodes of a cluster. Raises OSError.

    Memory: one `BatchRef` and one header per live batch.
    `lagging`: the nodes run without syncs, so an entry that their files lack may still be in their memory.
    """
    nodes: list[_Node] = []
    findings: list[Finding] = []
    for place in places:
        name = f"log of {place.name}"
        try:
            node = _read(place)
        except WalError as error:
            findings.append(Finding(name, Verdict.FAIL, str(error)))
            if isinstance(error, CorruptLogError) and places[1:]:
                findings[-1] = findings[-1].changed(lines=[f"remedy: {REPLACE.format(place.name)}"])
            continue
        nodes.append(node)
        lines = list(_falling_terms(node))
        figures = {"frames": node.log.frames, "groups": len(node.log.groups)}
        verdict, reason = (Verdict.FAIL, lines[0]) if lines else (Verdict.PASS, _words(node.log))
        findings.append(Finding(name, verdict, reason, lines, figures))
    missing = len(findings) - len(nodes)
    if len(findings) > 1:
        findings.append(_judged("one cluster", list(_foreign(nodes)), "one cluster", missing))
        groups = sorted({group for node in nodes for group in node.log.groups})
        lines = [line for group in groups for line in _mismatches(nodes, group)]
        findings.append(_judged("log matching", lines, "equal names mean equal batches", missing))
        lines = list(_unheld(nodes, nodes, len(places)))
        if lines:
            again = [_read(place) for place in places if place.name in {n.name for n in nodes}]
            lines = list(_unheld(nodes, again, len(places)))
        findings.append(_judged("released entries are kept", lines, "by a majority", missing))
        if lines and lagging:
            reason = f"{lines[0]} on disk; syncs are off, so the others may have it in memory"
            findings[-1] = findings[-1].changed(verdict=Verdict.UNKNOWN, reason=reason)
    return findings


def _judged(name: str, lines: list[str], reason: str, missing: int) -> Finding:
    if lines:
        return Finding(name, Verdict.FAIL, lines[0], lines[:_SHOWN_MAX])
    if missing:
        return Finding(name, Verdict.UNKNOWN, f"{missing} logs cannot be read")
    return Finding(name, Verdict.PASS, reason)


def _words(log: Recovered) -> str:
    torn = f", and a torn tail of {log.torn.bytes} bytes" if log.torn else ""
    sealed = ", stopped cleanly" if log.sealed else ""
    return f"{log.frames} frames in {len(log.segments)} segments{sealed}{torn}"


def _read(place: LogPlace) -> _Node:
    """Read a log and the header of every live batch. Raises WalError, OSError."""
    for _ in range(1, _ATTEMPTS_MAX):
        with contextlib.suppress(FileNotFoundError, FrameError):  # the last attempt raises
            return _read_once(place)
    return _read_once(place)


def _read_once(place: LogPlace) -> _Node:
    fs, directory = place.fs, place.directory
    found = recovered(fs, directory) if fs.exists(directory) else Recovered(directory, {})
    refuse_lost(found, place.known_end)
    node = _Node(place.name, found)
    by_segment: dict[int, list[tuple[int, BatchRef]]] = {}
    for group, log in node.log.groups.items():
        node.headers[group] = {}
        for batch in log.batches:
            number = number_of_position(batch.position)
            by_segment.setdefault(number, []).append((group, batch))
    for number, batches in by_segment.items():
        with closing(fs.open_read(f"{directory}/{segment_name(number)}")) as file:
            for group, batch in batches:
                offset = offset_of_position(batch.position) + PREFIX_BYTES
                header = file.pread(HEADER_BYTES, offset)
                RecordHeader.unpack(header)
                node.headers[group][batch.term, batch.base_index] = header
    return node


# ---- each rule -----------------------------------------------------------------------------------


def _falling_terms(node: _Node) -> Iterator[str]:
    for group, log in node.log.groups.items():
        before = log.released_term
        for batch in log.batches:
            if batch.term < before:
                yield (
                    f"{node.name}, group {group}: term {batch.term} at index {batch.base_index}"
                    f" comes after term {before}"
                )
            before = batch.term


def _foreign(nodes: list[_Node]) -> Iterator[str]:
    owners: dict[int, str] = {}
    clusters: dict[bytes, str] = {}
    for node in nodes:
        identity = node.log.identity
        if identity is None:
            continue
        clusters.setdefault(identity.cluster_id, node.name)
        if len(clusters) > 1:
            yield f"{node.name} belongs to a different cluster than {next(iter(clusters.values()))}"
        other = owners.setdefault(identity.node, node.name)
        if other != node.name:
            yield f"{node.name} and {other} are both the log of node {identity.node}"


def _mismatches(nodes: list[_Node], group: int) -> Iterator[str]:
    """Yield the batches that have the same term and index but different bytes or predecessors."""
    known: dict[_Name, tuple[str, bytes]] = {}
    before: dict[_Name, tuple[str, _Name]] = {}
    for node in nodes:
        log = node.log.groups.get(group)
        if log is None:
            continue
        for name, header in node.headers[group].items():
            other, expected = known.setdefault(name, (node.name, header))
            if header != expected:
                yield (
                    f"group {group}: the batch at index {name[1]} of term {name[0]} differs"
                    f" between {other} and {node.name}"
                )
        for first, second in pairwise(log.batches):
            name = (second.term, second.base_index)
            here = (first.term, first.base_index)
            other, there = before.setdefault(name, (node.name, here))
            if there != here:
                yield (
                    f"group {group}: the batch at index {name[1]} of term {name[0]} follows"
                    f" {_at(there)} on {other}, and {_at(here)} on {node.name}"
                )


def _at(name: _Name) -> str:
    return f"index {name[1]} of term {name[0]}"


def _unheld(nodes: list[_Node], holders: list[_Node], size: int) -> Iterator[str]:
    """Yield the entries that `nodes` released and that no majority of `size` nodes in `holders` has.

    A log that cannot be read counts as a holder.
    """
    missing = size - len(holders)
    for node in nodes:
        for group, log in node.log.groups.items():
            index, term = log.released_index, log.released_term
            if not index:
                continue
            found = [
                other.name
                for other in holders
                if group in other.log.groups and _holds(other.log.groups[group], index, term)
            ]
            if len(found) + missing <= size // 2:
                yield (
                    f"group {group}: {node.name} released index {index} of term {term}, which only"
                    f" {', '.join(found)} of {size} nodes hold"
                )


def _holds(log: GroupLog, index: int, term: int) -> bool:
    if log.released_index >= index:
        return True
    return any(
        batch.base_index <= index <= batch.last_index and batch.term == term
        for batch in log.batches
    )
