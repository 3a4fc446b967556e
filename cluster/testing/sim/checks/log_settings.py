"""Checks that no node acts on a setting of a log after its change was acknowledged."""

from collections.abc import Iterable, Iterator, Mapping, Set

from cluster.client.dlog.writer import Position
from cluster.testing.check.log import LogHistory
from node.dlog.catalog import LogSpec
from node.dlog.epochs import Epoch
from node.dlog.host import Known
from node.dlog.records import Nodes, unpack_records
from node.dlog.storage import Storage


class StaleSettingError(AssertionError):
    """A node has trimmed, compacted or placed records by a setting that no longer held."""


class SettingsWatch:
    """A setting may hold from the request that sets it until the acknowledgement of the next one."""

    def __init__(self, history: LogHistory) -> None:
        self._history = history
        self._retained_from: int | None = None
        self._uncompacted_from: int | None = None
        """The first write since retention, or compaction, was switched off. None: it may be on."""
        self._node_sets: list[Nodes] = []
        self._replaced_in: list[Mapping[int, int]] = []
        """For each of `_node_sets` that was replaced: the terms of the groups at that time."""

    def requested(self, log: LogSpec) -> None:
        """Note that the settings may hold from now on."""
        if log.retain_s or log.retain_bytes:
            self._retained_from = None
        if log.compact:
            self._uncompacted_from, self._history.compacted = None, True
        self._node_sets.append(log.nodes)

    def acknowledged(self, log: LogSpec, terms: Mapping[int, int]) -> None:
        """Note that no earlier settings hold. `terms` has the highest term of each group."""
        if self._retained_from is None and not (log.retain_s or log.retain_bytes):
            self._retained_from = len(self._history.writes)
        if self._uncompacted_from is None and not log.compact:
            self._uncompacted_from = len(self._history.writes)
        if len(self._node_sets) > 1:
            self._replaced_in.append(terms)

    def check_start(self, partition: int, start: int) -> None:
        """Check a trim that no client has requested, and allow it in the history."""
        allowed = self._history.trimmed.get(partition, 0)
        if start <= allowed:
            return
        for offset in self._offsets(partition, self._retained_from):
            if allowed <= offset < start:
                raise StaleSettingError(
                    f"an old retention has trimmed offset {offset} of partition {partition}"
                )
        self._history.trimmed[partition] = start

    def check_copies(self, storage: Storage, known: Known) -> None:
        """Check which records compaction has removed from one node's copies."""
        partition, state = known.partition.id, known.state
        kept = set(self._offsets(partition, self._uncompacted_from))
        if kept:
            for epoch in state.epochs:
                end = epoch.limit(state.checkpoint.offset)
                for head in storage.newest_first(partition, epoch.number, end):
                    batch = storage.batch(partition, head.epoch, head.offset)
                    assert batch is not None
                    for offset, record in enumerate(unpack_records(batch.payload), head.offset):
                        if record is None and offset in kept:
                            raise StaleSettingError(
                                f"an old compaction has removed offset {offset} of partition {partition}"
                            )

    def check_epochs(self, group: int, epochs: Iterable[Epoch], members: Set[int]) -> None:
        """Check that each node set was allowed in the epoch's term. Any node may replace a former member."""
        for epoch in epochs:
            replaced = sum(terms[group] < epoch.number for terms in self._replaced_in)
            if all(
                nodes and nodes <= members and not nodes.issuperset(epoch.placement.nodes)
                for nodes in map(set, self._node_sets[replaced:])
            ):
                raise StaleSettingError(f"an old node set was used for {epoch}")

    def _offsets(self, partition: int, first: int | None) -> Iterator[int]:
        if first is not None:
            for write in self._history.writes[first:]:
                if isinstance(write.outcome, Position) and write.outcome.partition == partition:
                    yield write.outcome.offset
