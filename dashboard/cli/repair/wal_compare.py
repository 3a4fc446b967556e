"""Shows the Raft logs of several nodes side by side, as of one moment.

The logs grow while they are read one after another. So the caller gets the cluster's *status* first, and the table
shows that moment: the rows end at its last index, and only the entries up to its commit index count as committed.
Those entries were on a majority before any file was read.

An entry's *fate* is committed, uncommitted, discarded or unknown. A *cell* of the table says whether one log has one
entry. `wal_logs` defines sight, action, effect, outline and evidence.
"""

import heapq
from collections.abc import Iterator
from dataclasses import replace
from itertools import batched, pairwise, takewhile
from typing import Final, NamedTuple

import click

from cluster.operate.wal_entries import Fate, has_entry
from cluster.operate.wal_owner import OwnerReport, is_current
from cluster.operate.wal_table import marked, shown
from dashboard.cli.common.output import note
from dashboard.cli.repair.wal_logs import (
    INDEX_END,
    Filter,
    Log,
    action_document,
    add_cluster_status,
    note_forgotten,
    note_no_match,
)
from node.kv.actions import Action
from node.limits import MIB
from wal.frame import Kind
from wal.tools.show import Document
from wal.tools.survey import Sight

COMPARED: Final = 1_000
"""Indexes that `dump` shows side by side, without --limit. They are in memory."""
_FATE_ORDER: Final = (Fate.COMMITTED, Fate.UNCOMMITTED, Fate.UNKNOWN, Fate.DISCARDED)
"""A row has the first of these that any log gives its entry."""


class _Extent(NamedTuple):
    """The batches of one group within one MiB of a log: where the first one is, and their range of indexes."""

    position: int
    start: int
    stop: int


type _Extents = dict[int, _Extent]
"""By the number of the MiB. With them, the second pass reads only a part of a log."""


class _EntryId(NamedTuple):
    """Tells entries apart. Index and term are not enough if a copy of the cluster has run."""

    log_index: int
    term: int
    digest: int


class _Entry(NamedTuple):
    """What an entry does, and its fate in each log that has it."""

    action: Action
    fates: dict[str, Fate | None]


class _IndexLimits(NamedTuple):
    """A group's highest last index and commit index in the status. The defaults limit nothing."""

    last: int = INDEX_END
    commit: int = INDEX_END

    @classmethod
    def of(cls, report: OwnerReport | None, group: int) -> _IndexLimits:
        """Return the highest last index and commit index that any node reports for a group."""
        # Without a fresh answer from any node, the reported indexes may be too old to limit the rows.
        if report is None or not any(map(is_current, report.frame.nodes)):
            return cls()
        states = [state for node in report.frame.nodes if (state := node.last_group(group))]
        return cls(
            max((state.last for state in states), default=0),
            max((state.commit for state in states), default=0),
        )


def compared(
    logs: list[Log], before: OwnerReport | None, wanted: Filter, count: int, *, from_start: bool
) -> list[Document]:
    """Compare logs, and return a row for each distinct entry at `count` of the indexes that pass the filter.

    These are the lowest indexes if `from_start` is set, and else the highest. `before` is the cluster's status from
    before the logs were opened. A first pass over the logs chooses the indexes, and a second one reads their entries.
    """
    is_group_given = wanted.group is not None
    group = wanted.group or 0
    wanted = replace(wanted, group=group)
    limits = _IndexLimits.of(before, group)
    choose = heapq.nsmallest if from_start else heapq.nlargest
    indexes: set[int] = set()
    extents: list[_Extents] = [{} for _ in logs]
    for log, log_extents in zip(logs, extents, strict=True):
        # Leave out entries that are newer than the status. But a dead or frozen node gets no limit, because it can
        # have older entries that it has never reported.
        last = limits.last if log.owner and is_current(log.owner) else INDEX_END
        matching = (index for index in _scan(log, wanted, log_extents) if index <= last)
        for batch in batched(matching, 10 * COMPARED, strict=False):  # this bounds the memory
            indexes = set(choose(count, indexes.union(batch)))
        log.note_unlisted()
    _require_one_cluster(logs)
    add_cluster_status(logs, before, [group])
    # The logs share their evidence, which has one item for each Raft group that they contain.
    if not is_group_given and len(logs[0].outline.evidence) > 1:
        note("this is Raft group 0; choose another with --group")
    if not indexes:
        note_no_match(wanted)
        return []
    logs_by_name = dict(zip(_column_names(logs), logs, strict=True))
    return _rows(logs_by_name, _entries(logs_by_name, extents, group, indexes), group, limits)


def _column_names(logs: list[Log]) -> list[str]:
    """Return the names of the logs' nodes, or numbers if two names are equal."""
    names = [log.node_dir.name for log in logs]
    if len(set(names)) == len(names):
        return names
    return [f"#{number}" for number in range(1, len(logs) + 1)]


def _require_one_cluster(logs: list[Log]) -> None:
    """Raise a usage error unless all logs are Raft logs of the same cluster."""
    # A log has an empty id if no segment of it has a readable first frame. Such a log is accepted.
    cluster_id = next((log.cluster_id for log in logs if log.cluster_id), "")
    for log in logs:
        if log.is_plain or not log.outline.is_raft or log.cluster_id not in ("", cluster_id):
            raise click.UsageError(
                f"{log.directory}: only the Raft logs of one cluster can be compared; name it alone"
            )


def _entries(
    logs: dict[str, Log], extents: list[_Extents], group: int, indexes: set[int]
) -> dict[_EntryId, _Entry]:
    """Read the entries at `indexes` from all logs, and merge the copies of one entry that several logs have.

    `logs` is by column name. `extents` has one item for each log, in the same order.
    """
    span = range(min(indexes), max(indexes) + 1)
    span_filter = Filter(group, span)
    entries: dict[_EntryId, _Entry] = {}
    for (name, log), log_extents in zip(logs.items(), extents, strict=True):
        for sight in _sights_with(span, log, log_extents):
            for index, action in log.selected(sight, span_filter) or ():
                if index not in indexes:
                    continue
                assert sight.header is not None
                entry_id = _EntryId(index, sight.header.term, _digest(action))
                if entry_id not in entries:
                    # Keep only the text. The operands would keep their chunk of the file in memory.
                    text_only = Action.plain(action.kind, action.text(shown))
                    entries[entry_id] = _Entry(text_only._replace(key=action.key), {})
                entries[entry_id].fates[name] = log.outline.explain(sight, []).fate
    return entries


def _first_fork(entry_ids: list[_EntryId]) -> int:
    """Return the first index at which two different entries have the same term; `INDEX_END` if there is none.

    Within one cluster Raft rules that out (Log Matching), so the logs have separate histories from there on.
    `entry_ids` must be sorted by index and term.
    """
    for entry, following in pairwise(entry_ids):
        if (entry.log_index, entry.term) == (following.log_index, following.term):
            return entry.log_index
    return INDEX_END


def _rows(
    logs: dict[str, Log], entries: dict[_EntryId, _Entry], group: int, limits: _IndexLimits
) -> list[Document]:
    """Return a row for each entry: its state in each log, and whether it was committed or discarded."""
    commits = next(iter(logs.values())).outline.evidence[group]  # all logs share their evidence
    entry_ids = sorted(entries, key=lambda entry: (entry.log_index, entry.term))
    fork = _first_fork(entry_ids)
    if fork < INDEX_END:
        note(
            f"the logs have different histories: two entries at index {fork} have the same term,"
            " as after a copy of the cluster has run. Dump each log alone for the fates from there on"
        )
    rows = []
    for entry_id in entry_ids:
        index, term, _ = entry_id
        action, fates = entries[entry_id]
        # The logs may disagree about the fate. Then the order of `_FATE_ORDER` decides.
        fate = next(fate for fate in _FATE_ORDER if fate in fates.values())
        is_later_commit = fate is Fate.COMMITTED and index > limits.commit
        # The table shows the moment of the status, so a later commit does not count. From a fork on, the evidence
        # of commits mixes two histories, so only a discard is still shown.
        if is_later_commit or (index >= fork and fate is not Fate.DISCARDED):
            fate = Fate.UNKNOWN
        nodes = {
            name: _present_cell(fates[name])
            if name in fates
            else _absent_cell(log, group, index, term, fate)
            for name, log in logs.items()
        }
        row: Document = {"index": index, "term": term, "nodes": nodes}
        row["differs"] = not set(nodes.values()).isdisjoint(("missing", "discarded"))
        row["fate"] = None if fate is Fate.UNKNOWN else fate
        effect = commits.effect_of(index) if fate is Fate.COMMITTED else None
        rows.append(row | action_document(action, effect))
    committed = (row["index"] for row in rows if row["fate"] is Fate.COMMITTED)
    note_forgotten(commits, min(committed, default=INDEX_END))
    return rows


def _present_cell(fate: Fate | None) -> str:
    """Return the table's cell for an entry that a log has."""
    return "discarded" if fate is Fate.DISCARDED else "stored"


def _absent_cell(log: Log, group: int, index: int, term: int, fate: Fate) -> str:
    """Return the table's cell for an entry that a log's files lack.

    "snapshot": the node has compacted the entry into its snapshot. "memory": the node has the entry, but has not
    written it to its files yet. "missing": nothing shows that the node has it.
    """
    if fate is Fate.COMMITTED and index <= log.outline.groups[group].released:
        return "snapshot"
    node_status = log.owner.snapshot if log.owner else None
    group_status = node_status.group(group) if node_status else None
    if (
        node_status is None
        or group_status is None
        or log.damage
        or not has_entry(group_status, index, term)
    ):
        return "missing"
    # The status shows that the node has the entry. With --power-loss, unsynced bytes are only in its memory.
    if index > group_status.durable or node_status.wal.unsynced_bytes:
        return "memory"
    # The entry was in the files at the time of the status, so the node has compacted it away since then.
    return "snapshot" if fate is Fate.COMMITTED else "missing"


def _digest(action: Action) -> int:
    """Return a hash of an action with all its keys and values. Its text cannot identify it, because it is shortened."""
    return hash(tuple((part.template, *map(bytes, part.operands)) for part in action.with_parts()))


def _scan(log: Log, wanted: Filter, extents: _Extents) -> Iterator[int]:
    """Read a whole log, and yield the indexes of the entries that pass the filter. This is the first pass.

    It also fills the log's outline, and notes in `extents` which indexes each MiB of the log has.
    """
    within = wanted.indexes or range(INDEX_END)
    for sight in log.sights():
        log.take(sight)
        header = sight.header
        position = sight.position
        if header is None or header.kind is not Kind.BATCH or header.group != wanted.group:
            continue
        start = header.base_index
        stop = header.base_index + header.count
        if sight.damage is None:
            mib = position // MIB
            known = extents.get(mib, _Extent(position, start, stop))
            extents[mib] = _Extent(known.position, min(known.start, start), max(known.stop, stop))
        if wanted.needs_entries:
            # The index 0 marks an action that is not an entry, such as a body that cannot be decoded.
            yield from (index for index, _ in log.selected(sight, wanted) or () if index)
        else:
            yield from range(max(start, within.start), min(stop, within.stop))


def _sights_with(span: range, log: Log, extents: _Extents) -> Iterator[Sight]:
    """Yield the frames from the first to the last MiB of a log that has indexes in `span`, according to `extents`."""
    positions = [
        extent.position
        for extent in extents.values()
        if extent.start < span.stop and extent.stop > span.start
    ]
    if not positions:
        return
    last_mib = positions[-1] // MIB
    sights = log.sights(positions[0], seeks=True)
    yield from takewhile(lambda sight: sight.position // MIB <= last_mib, sights)


def compared_lines(rows: list[Document]) -> Iterator[str]:
    """Yield the rows of `compared` as a text table with a legend.

    Each log is a column that shows the terms of its entries, like figure 7 of the Raft paper turned on its side.
    """
    if not rows:
        return
    cell_formats = {
        "stored": " {} ",
        "discarded": "({})",
        "memory": "[{}]",
        "snapshot": " s ",
        "missing": " . ",
    }
    names = [f"{name} " for name in rows[0]["nodes"]]
    # The 2 is for the brackets or spaces around a term.
    column_width = max(*map(len, names), *(len(str(row["term"])) + 2 for row in rows))
    index_width = max(len("INDEX"), len(str(rows[-1]["index"])))

    def line(index: object, mark: str, terms: list[str], fate: str, operation: str) -> str:
        """Format one line of the table. `mark` is "≠" if the logs differ, and `terms` has one cell for each log."""
        columns = " ".join(term.rjust(column_width) for term in terms)
        return f"{index:>{index_width}} {mark} {columns}  {fate:<11}  {operation}"

    yield line("INDEX", " ", names, "FATE", "OPERATION")
    for row in rows:
        terms = [cell_formats[state].format(row["term"]) for state in row["nodes"].values()]
        mark = "≠" if row["differs"] else " "
        operation = marked(row["text"], row["effect"])
        yield line(row["index"], mark, terms, row["fate"] or Fate.UNKNOWN, operation)
    yield ""
    yield "Each node's column shows the term of the entry.   ≠ the logs differ"
    yield "(1) discarded by this node   . not in its log   s only in its snapshot"
    if any("memory" in row["nodes"].values() for row in rows):
        yield "[1] only in the node's memory so far"
