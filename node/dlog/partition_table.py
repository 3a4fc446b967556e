"""Keeps a node's partitions in step with the catalog and their Raft groups, and runs their sequencers.

The *catalog* lists all logs and their partitions. Each partition stores its state in a Raft group, whose leader
runs the partition's *sequencer*, which assigns offsets. Each term of a sequencer is an *epoch* of the partition.
"""

from typing import NamedTuple, cast

from node.dlog.catalog import Catalog
from node.dlog.epochs import PartitionState, unpack_state
from node.dlog.host import Host, Known
from node.dlog.partition_groups import PartitionGroups, term_led
from node.dlog.sequencer import Sequencer
from node.dlog.storage_node import StorageNode
from node.kv.machine import KeyValueMachine
from node.kv.model import TO_THE_END
from node.raft.types import GroupId
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft


class _Position(NamedTuple):
    """Where a group was when the table last read it."""

    applied: int = -1
    term_led: int = 0


class PartitionTable:
    """This node's table of partitions and their sequencers. It is the only writer of `Host.partitions`."""

    def __init__(
        self, host: Host, raft: MultiRaft, groups: PartitionGroups, storage_node: StorageNode
    ) -> None:
        self.groups = groups
        self.sequencers: dict[int, Sequencer] = {}
        """By partition, for those that this node leads."""
        self.layout_version = 0
        """Grows when the catalog changes, or the epochs or the start of a partition."""
        self._host = host
        self._partitions = host.partitions
        self._raft = raft
        self._storage_node = storage_node
        self._positions: dict[GroupId, _Position] = {}
        """For each Raft group that has partitions: its applied index and the term led, when it was last read."""
        self._revisions: dict[int, int] = {}
        """By partition: the revision of the state that was last decoded."""

    def apply_catalog(self, catalog: Catalog) -> None:
        """Bring this node's partitions in line with a new catalog.

        Add or update each listed partition and start its Raft group. Forget the partitions that are not listed, but
        delete their records only if the catalog explicitly names them as removed. So a catalog that is lost by
        mistake destroys no data.
        """
        self.layout_version += 1
        has_new_nodes = False
        for log in catalog.logs:
            for number, partition in enumerate(log.partitions):
                known = self._partitions.setdefault(partition.id, Known(log, number))
                if known.log.nodes != log.nodes:
                    has_new_nodes = True
                known.log = log
                known.number = number
                group = self.groups.number_of(partition.id)
                self._raft.table.start(group)
                self._positions[group] = _Position()  # so that `follow_groups` reads it again
        self._storage_node.remove(catalog.removed)
        removed = self._storage_node.removed
        listed = {partition.id for log in catalog.logs for partition in log.partitions} - removed
        for gone in sorted(self._partitions.keys() - listed):
            self._drop(gone)
        if has_new_nodes and self._host.regions:  # stored records may now reach a further region
            self._storage_node.restart_repair()
        self.notify_all()

    def _drop(self, partition: int) -> None:
        """Forget a partition that the catalog no longer lists."""
        if partition in self.sequencers and partition not in self._storage_node.removed:
            # A restored catalog may list it again. It then needs a new epoch, and so a new term.
            self._host.proposals.end_term(partition, self.sequencers[partition].term)
        self._depose(partition)
        del self._partitions[partition]
        self._revisions.pop(partition, None)

    def follow_groups(self) -> None:
        """Update the partition states and the sequencers of each Raft group that has changed since the last call.

        A group has changed if it has applied entries, or if this node has won or lost its leadership.
        """
        for number, position in self._positions.items():
            group = self._raft.groups[number]
            term = term_led(group)
            if (group.applied, term) == position:
                continue
            if term and group.is_loading:
                continue  # a new sequencer must start from the complete state
            self._positions[number] = _Position(group.applied, term)
            if not group.is_loading:
                self._read_states(group)
            self._update_sequencers(number, term)
            self._storage_node.states_changed.fire()

    def _read_states(self, group: GroupRuntime) -> None:
        """Decode and apply the partition states that have changed in a group."""
        # Scan all keys of the group. Each key is a partition id in decimal.
        for _, item in cast("KeyValueMachine", group.machine).state.scan(b"\0", TO_THE_END):
            partition = int(item.key)
            known = self._partitions.get(partition)
            if known is not None and self._revisions.get(partition) != item.mod_revision:
                self._revisions[partition] = item.mod_revision
                self._apply_state(known, unpack_state(partition, item.value))

    def _apply_state(self, known: Known, state: PartitionState) -> None:
        """Pass a partition's newly committed state to the storage and to the waiting coroutines."""
        if state.epochs != known.state.epochs or state.start != known.state.start:
            self.layout_version += 1
        has_just_ended = state.ended and not known.state.ended
        known.state = state
        if self._storage_node.storage is not None:
            self._storage_node.storage.follow(known.partition.id, state)
        known.changed.fire()
        if has_just_ended:  # its children may now open
            self.notify_all()

    def _update_sequencers(self, group: GroupId, term: int) -> None:
        """Make the sequencers of a group's partitions match the term in which this node leads the group.

        Stop the sequencers of any other term, and start the missing ones. `term` is 0 if this node does not lead
        the group; then none is started.
        """
        for partition, known in self._partitions.items():
            if self.groups.number_of(partition) != group:
                continue
            if partition in self.sequencers and self.sequencers[partition].term != term:
                self._depose(partition)
            if term and partition not in self.sequencers:
                self.sequencers[partition] = Sequencer(
                    self._host, known, term, meter=self._raft.meter
                )

    def _depose(self, partition: int) -> None:
        """Stop the partition's sequencer, if this node runs one."""
        if partition in self.sequencers:
            self.sequencers.pop(partition).depose()
            self._partitions[partition].changed.fire()

    def notify_all(self) -> None:
        """Let the coroutines that wait for any partition check their conditions."""
        for known in self._partitions.values():
            known.changed.fire()

    def is_current(self) -> bool:
        """Tell whether this node has caught up with the Raft groups of all partitions.

        Each group must have the same voters as group 0, have applied an entry of its current term, and have no
        backlog.
        """
        groups = (self._raft.groups[number] for number in self._positions)
        return all(
            tuple(sorted(group.core.membership.voters)) == self._host.members
            and group.core.log.term_at(group.applied) == group.core.term
            and not group.has_backlog
            for group in groups
        )
