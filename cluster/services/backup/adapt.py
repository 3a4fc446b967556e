"""Fits the logs and raftdeck's own keys to a new cluster: its id, its nodes, and the records that it gets."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from cluster.client.dlog.groups import Offset, key_of
from cluster.client.dlog.transactions import State
from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.archive import GroupState
from cluster.services.backup.logs import Logs, Loss
from cluster.services.backup.own_keys import TRANSACTIONS, Changes, OwnKeys, archive_root, chunks_of
from cluster.services.sql.catalog import FORMAT as ARCHIVE_FORMAT
from node.dlog.catalog import CATALOG_KEY, LogSpec, without_default_retention
from node.dlog.epochs import PartitionState, pack_state
from node.dlog.groups import GROUPS
from node.dlog.records import Batch, Nodes
from node.formats import encode_versioned
from node.kv.machine import KeyValueMachine
from node.raft.types import Index, LogStart, Term


class Adaptation:
    """The `changes` of group 0, and the `losses` that they add to those of the manifest."""

    def __init__(self, old: ClusterSpec, new: ClusterSpec, own: OwnKeys, logs: Logs) -> None:
        self.changes: Changes = {}
        self.losses: list[Loss] = []
        self._new, self._own, self._kept = new, own, logs.manifest
        self._members = members = new.wanted_voters
        self._numbers = dict(zip(old.wanted_voters, members, strict=False))
        self._logs = tuple(self._without_default(self._fitted(x)) for x in own.catalog.logs)
        if not logs.has_current_settings:
            self._logs = tuple(map(self._without_retention, self._logs))
        if self._logs != own.catalog.logs:
            self.changes[CATALOG_KEY] = replace(own.catalog, logs=self._logs).encode()
        self._placements = {
            partition.id: log.placement(
                partition.id, members, 0, set(members), regions=new.hardware.regions_of(members)
            )
            for log in self._logs
            for partition in log.partitions
        }
        self._end_transactions()
        self._limit_offsets()
        self._move_archive(archive_root(old.cluster_id), archive_root(new.cluster_id))

    def _renumbered(self, nodes: Nodes) -> Nodes:
        return tuple(self._numbers[node] for node in nodes if node in self._numbers)

    def _fitted(self, log: LogSpec) -> LogSpec:
        """Lower what a log asks for to what the new nodes can give."""
        count, how, nodes = len(self._members), log.replication, self._renumbered(log.nodes)
        copies = min(how.n, count)
        fitted = replace(
            log,
            replication=replace(how, n=copies, w=min(how.w, copies), r=min(how.r, copies)),
            nodes=nodes if len(nodes) == len(log.nodes) else (),
            sequencer_stores=log.sequencer_stores or copies == count,
            assigned=tuple(map(self._renumbered, log.assigned)),
        )
        before, after = _settings(log), _settings(fitted)
        if changed := [f"{x} {before[x]} becomes {y}" for x, y in after.items() if y != before[x]]:
            text = f"settings of log {log.name} for the new nodes: {', '.join(changed)}"
            self.losses.append(Loss("setting", text, log.name))
        if how.w > copies:
            configs = (
                (x, str(copies) if x == "min.insync.replicas" else y) for x, y in log.configs
            )
            fitted = replace(fitted, configs=tuple(configs))
        return fitted

    def _without_default(self, log: LogSpec) -> LogSpec:
        """Kafka's default retention would empty the topics of an old backup at the first start."""
        kept = without_default_retention(log)
        if kept.retain_s != log.retain_s:
            text = (
                f"the default retention of topic {log.name}, which would delete restored records; to"
                f" have it again, set the topic's retention.ms to {log.default_retention_ms}"
            )
            self.losses.append(Loss("setting", text, log.name))
        return kept

    def _without_retention(self, log: LogSpec) -> LogSpec:
        """An outdated limit would delete the recovered records at the first start.

        Compaction stays on: it rarely changes, and `dlog alter` could not switch it on again.
        """
        if log.retain_s or log.retain_bytes:
            text = (
                f"the retention of log {log.name}, which may be outdated; to set it again: raftdeck"
                f" dlog alter {log.name} --retain-s {log.retain_s} --retain-bytes {log.retain_bytes}"
            )
            self.losses.append(Loss("setting", text, log.name))
        if log.compact:
            text = (
                f"a later change to the compaction of log {log.name}, if there was one: the new"
                " cluster keeps only the last record of each key"
            )
            self.losses.append(Loss("setting", text, log.name))
        return replace(log, retain_s=0, retain_bytes=0, is_dated=False)

    def _end_transactions(self) -> None:
        """The partitions have all markers already. No reader should wait for a producer of the old cluster."""
        for producer, state in self._own.decoded(TRANSACTIONS, State).items():
            if state.phase != "ended":
                outcome = state.outcome or "abort"
                ended = replace(state, phase="ended", outcome=outcome, partitions=(), offsets={})
                self.changes[TRANSACTIONS + producer] = msgspec.json.encode(ended)
                for group in state.offsets:
                    self.changes[key_of(group, "staged/") + producer] = None

    def _limit_offsets(self) -> None:
        """Move a group that is beyond the end of a partition back, or it would skip new records."""
        places = {
            b"offsets/%d" % partition.id: (log.name, number, partition.id)
            for log in self._logs
            for number, partition in enumerate(log.partitions)
        }
        for key, found in self._own.decoded(GROUPS, Offset).items():
            group, _, rest = key.partition(b"/")
            if rest not in places:
                continue
            log, number, partition = places[rest]
            end = self._kept.partitions.get(partition, PartitionState()).checkpoint.offset
            if found.offset > end:
                self.changes[GROUPS + key] = Offset(end, found.metadata).encode()
                text = (
                    f"offset {found.offset} of group {unquote(group)} in log {log}, partition"
                    f" {number}: the group continues at the end, offset {end}"
                )
                self.losses.append(Loss("offset", text, log, number, end, found.offset))

    def _move_archive(self, old: bytes, new: bytes) -> None:
        for key, value in self._own.below(old).items():
            self.changes[old + key] = None
            if not key.startswith((b"segments/", b"trims/")):
                self.changes[new + key] = value
        for log, segments in self._kept.segments.items():
            for segment in segments:
                key = b"segments/%d/%04d/%020d" % (log, segment.partition, segment.start)
                self.changes[new + key] = encode_versioned(segment, ARCHIVE_FORMAT)

    def partition_groups(self) -> Iterator[GroupState]:
        """Yield the Raft groups of the partitions. Their terms continue, because they number the epochs."""
        groups = defaultdict[int, dict[int, PartitionState]](dict)
        for partition, state in self._kept.partitions.items():
            groups[self._new.groups + partition % self._new.dlog_groups][partition] = state
        for group, states in groups.items():
            machine = KeyValueMachine()
            for partition, state in states.items():
                placement = self._placements[partition]
                epochs = tuple(
                    replace(x, placement=placement, sequencer=self._numbers.get(x.sequencer, 1))
                    for x in state.epochs
                )
                machine.state.put(b"%d" % partition, pack_state(replace(state, epochs=epochs)), 1)
            machine.state.end_batch()
            term = max(state.epochs[-1].number for state in states.values())
            yield GroupState(group, LogStart(Index(1), Term(term)), chunks_of(machine.freeze()))

    def batches_of(self, node: int, batches: Iterable[Batch]) -> Iterator[Batch]:
        """Choose new copysets, and yield the batches that a node stores."""
        everyone = set(self._members)
        for batch in batches:
            head = batch.head
            copyset = self._placements[head.partition].pick(head.partition, head.offset, everyone)
            assert copyset is not None, "W is at most the number of nodes"
            if node in copyset:
                yield Batch(replace(head, copyset=copyset), batch.payload)


def _settings(log: LogSpec) -> dict[str, object]:
    how = log.replication
    return {
        "N": how.n,
        "W": how.w,
        "R": how.r,
        "nodes": list(log.nodes) or "all",
        "sequencer_stores": log.sequencer_stores,
        "assignment": [list(nodes) for nodes in log.assigned],
    }
