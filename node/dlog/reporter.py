"""Builds the values of `node.dlog.status` from the running node.

A partition's *sequencer* assigns its offsets, and runs on the leader of the partition's Raft group. A *node set* is
the nodes that store the records of one *epoch*, which is one term of a sequencer.
"""

from dataclasses import replace
from typing import cast

from node.dlog.catalog_watch import CatalogWatch
from node.dlog.groups import GroupWatch
from node.dlog.host import Host, Known
from node.dlog.partition_table import PartitionTable
from node.dlog.repair import Repair
from node.dlog.sequencer import Sequencer
from node.dlog.status import EPOCHS_MAX, ROWS_MAX, DlogSnapshot, NodeSet, PartitionSnapshot
from node.dlog.storage_node import StorageNode
from node.kv.machine import KeyValueMachine
from node.runtime.group import GroupRuntime


class StatusReporter:
    """Builds a node's status, and caches the parts that are costly and rarely change."""

    def __init__(
        self, host: Host, table: PartitionTable, storage_node: StorageNode, catalog: CatalogWatch
    ) -> None:
        self._host = host
        self._table = table
        self._storage_node = storage_node
        self._catalog = catalog
        self._consumers = GroupWatch()
        """The cached consumer groups."""
        self._node_sets: tuple[NodeSet, ...] = ()
        self._node_set_regions: tuple[tuple[str, ...], ...] = ()
        """For each of the cached `_node_sets`, the region of each of its nodes."""
        self._layout_version = -1
        """`PartitionTable.layout_version` when the node sets were collected."""

    def snapshot(self) -> DlogSnapshot | None:
        """Return this node's status of the distributed log; None if the cluster has never had a log.

        Until the storage is open, the status has only the number of partitions. `DlogSnapshot` explains each field.
        """
        host = self._host
        root = self._catalog.root
        storage = self._storage_node.storage
        repair = self._storage_node.repair
        partitions = host.partitions.values()
        if storage is None or repair is None:
            return DlogSnapshot(total=len(partitions)) if self._has_had_logs() else None
        self._refresh_node_sets()
        reports_consumers = self._reports_on(root) and not root.is_loading
        if reports_consumers:
            self._consumers.check(cast("KeyValueMachine", root.machine).state, host.loop.now)
        stats = storage.log.stats()
        sequencers = self._table.sequencers
        blocked = self._blocked()
        retention_needs = {node for led in sequencers.values() for node in led.retention.needed}
        used_copysets = +storage.copysets  # the plus drops the counts of 0
        return DlogSnapshot(
            partitions=self._rows(),
            total=len(partitions),
            copysets=tuple(used_copysets.most_common(ROWS_MAX)),
            stored_bytes=storage.live_bytes,
            written_bytes=stats.bytes_written,
            written_records=storage.written_records,
            fsyncs=stats.syncs,
            fsync_p50_ns=stats.sync_p50_ns,
            fsync_p99_ns=stats.sync_p99_ns,
            sync_latency_us=stats.sync_latency_us,
            repaired=repair.repaired,
            behind=sum(map(repair.behind, partitions)),
            missing=sum(map(repair.missing, partitions)),
            members=host.members if repair.has_begun and self._table.is_current() else (),
            leaving=host.leaving,
            moving=self._moving(repair),
            repairing=sum(map(repair.may_lack_copies, partitions)),
            lacks_catalog=repair.has_begun
            and not self._catalog.is_valid
            and storage.live_bytes > 0,
            unlisted=tuple(sorted(self._storage_node.unlisted())) if repair.has_begun else (),
            checked=tuple((known.partition.id, repair.checked(known)) for known in partitions),
            due=tuple((partition, led.repair_due()) for partition, led in sequencers.items()),
            retention_needs=tuple(sorted(retention_needs)),
            held=tuple(partition for partition, led in sequencers.items() if led.retention.is_held),
            blocked=blocked,
            needed=self._needed_nodes(repair, blocked),
            node_sets=self._node_sets,
            node_set_regions=self._node_set_regions,
            groups=self._consumers.groups if reports_consumers else (),
            has_more_groups=reports_consumers and self._consumers.has_more,
        )

    def _has_had_logs(self) -> bool:
        """Tell whether this node has stored records, or knows a catalog (the list of logs in group 0).

        The storage starts only once a periodic poll has found either. So also look for the catalog directly.
        """
        if self._storage_node.is_started:
            return True
        return not self._catalog.root.is_loading and self._catalog.item() is not None

    def _reports_on(self, group: GroupRuntime) -> bool:
        """Tell whether this node reports on a group: it leads the group, or knows no leader that could report."""
        return group.core.leader in (0, self._host.node)

    def _refresh_node_sets(self) -> None:
        """Collect the distinct node sets of all partitions, unless the layout is unchanged."""
        if self._layout_version == self._table.layout_version:
            return
        self._layout_version = self._table.layout_version
        # The key omits the log's name, so that logs with the same nodes and settings share one entry.
        distinct = {
            (node_set._replace(log=""), regions): node_set
            for known in self._host.partitions.values()
            for node_set, regions in known.placed_sets()
        }
        self._node_sets = tuple(distinct.values())
        self._node_set_regions = tuple(regions for _, regions in distinct)

    def _rows(self) -> tuple[PartitionSnapshot, ...]:
        """Describe the partitions that this node leads or knows no leader for, at most `ROWS_MAX` of them.

        The partitions that are not working come first, so that the limit cuts off healthy ones before them.
        """
        host = self._host
        groups = self._table.groups
        sequencers = self._table.sequencers

        def is_working(partition: int) -> bool:
            sequencer = sequencers.get(partition)
            return sequencer is not None and sequencer.is_ready and not sequencer.problem

        own = [partition for partition in host.partitions if self._reports_on(groups.of(partition))]
        own.sort(key=is_working)
        return tuple(
            partition_snapshot(
                host, host.partitions[partition], groups.of(partition), sequencers.get(partition)
            )
            for partition in own[:ROWS_MAX]
        )

    def _blocked(self) -> tuple[int, ...]:
        """Return the partitions that this node leads but cannot recover, because too few storage nodes answer."""
        return tuple(
            partition
            for partition, sequencer in self._table.sequencers.items()
            if sequencer.phase == "sealing" and sequencer.problem
        )

    def _needed_nodes(self, repair: Repair, blocked: tuple[int, ...]) -> tuple[int, ...]:
        """Return the nodes that may hold the only copy of some record.

        These are the nodes that did not answer the repair's search for missing records, and the storage nodes of
        the newest epoch of each partition whose recovery is `blocked`.
        """
        partitions = self._host.partitions
        needed = {node for known in partitions.values() for node in repair.silent(known)}
        for partition in blocked:
            needed.update(partitions[partition].state.epochs[-1].placement.nodes)
        return tuple(sorted(needed))

    def _moving(self, repair: Repair) -> tuple[int, ...]:
        """Return the partitions whose records may still depend on a node that has left the cluster.

        Either this node's repair has not finished an epoch that used such a node, or this node's sequencer still
        writes to one.
        """
        moving = {
            partition
            for partition, known in self._host.partitions.items()
            if repair.needs_former_members(known)
        }
        for partition, sequencer in self._table.sequencers.items():
            if not set(sequencer.nodes).issubset(self._host.members):
                moving.add(partition)
        return tuple(sorted(moving))


def partition_snapshot(
    host: Host, known: Known, group: GroupRuntime, sequencer: Sequencer | None
) -> PartitionSnapshot:
    """Describe a partition by its committed state, and by its sequencer if this node runs one."""
    state = known.state
    replication = known.log.replication
    row = PartitionSnapshot(
        id=known.partition.id,
        log=known.log.name,
        number=known.number,
        phase="electing",
        term=group.core.term,
        start=state.start,
        released=state.checkpoint.offset,
        epochs=tuple((epoch.number, epoch.start) for epoch in state.epochs[-EPOCHS_MAX:]),
        nodes=state.epochs[-1].placement.nodes if state.epochs else (),
        quorums=(replication.n, replication.w, replication.r),
        copysets=replication.copysets,
        scatter=replication.scatter,
        replicas=known.log.replicas(
            known.number, host.members, group.policy.config.preferred, regions=host.regions
        ),
        regions=state.epochs[-1].placement.regions if state.epochs else (),
    )
    if sequencer is None:
        return row
    return replace(
        row,
        phase=sequencer.phase,
        term=sequencer.term,
        sequencer=host.node,
        problem=sequencer.problem,
        released=sequencer.released,
        lag=sequencer.next_offset - sequencer.released,
        unstable=sequencer.released - sequencer.stable,
    )
