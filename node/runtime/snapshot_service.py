"""Connects the snapshots of a node to its groups and its peers: those that it writes, lends and fetches."""

from collections.abc import Mapping
from typing import Final

from node.ports import Transport
from node.raft.messages import Message
from node.raft.types import GroupId
from node.runtime.compaction import Compactor
from node.runtime.group import GroupRuntime
from node.storage.transfer import SnapshotTransfer
from node.wire.messages import LogSync, LogSyncReply, SnapshotFetch, SnapshotPart

SNAPSHOT_MESSAGES: Final = frozenset((SnapshotFetch, SnapshotPart, LogSync, LogSyncReply))
"""The types that `SnapshotService.receive` takes."""


class SnapshotService:
    """The compactor and the transfer of one node, and the rules between the two."""

    def __init__(
        self,
        groups: Mapping[GroupId, GroupRuntime],
        compactor: Compactor,
        transfer: SnapshotTransfer,
        transport: Transport,
    ) -> None:
        self.compactor = compactor
        """Takes snapshots and shortens the logs."""
        self.transfer = transfer
        """Copies snapshots between nodes."""
        self._groups = groups
        self._transport = transport

    def receive(self, message: Message, now: int) -> None:
        """Handle a peer's message about snapshots.

        Store a part of the file that we fetch, answer a request for a part of our own file, or pass on a message
        about the quorum's sync before a snapshot (`node.runtime.quorum_sync`).
        """
        if isinstance(message, SnapshotPart):
            self.transfer.take_part(message, now)
        elif isinstance(message, SnapshotFetch):
            group = self._groups.get(message.group)
            is_newest = group is not None and group.snapshot_index == message.index
            self._transport.send([self.transfer.lend(message, now, is_newest=is_newest)])
        else:
            assert isinstance(message, (LogSync, LogSyncReply))
            self.compactor.quorum_sync.take(message)

    def take_messages(self, now: int) -> list[Message]:
        """Return what must be sent now: requests for parts of a snapshot, and messages about the sync before one."""
        return [*self.transfer.step(now), *self.compactor.quorum_sync.take_outbox()]

    def install_fetched(self, now: int) -> None:
        """Give the snapshot that is being fetched to its group, if it is complete and durable."""
        assert self.transfer.fetch is not None
        number = self.transfer.fetch.group
        if self.compactor.writes(number):
            return  # the compactor still reads the state that the fetched snapshot would replace
        snapshot = self.transfer.take_done(now)
        if snapshot is not None and not self._groups[number].install(snapshot):
            # The log has received these entries meanwhile, so the group needs no snapshot. But its own
            # one was removed to make room for the fetched one.
            self.compactor.take_again(number)

    def replace_damaged(self) -> None:
        """Stop lending each snapshot that was found damaged, and ask the compactor for a new one.

        Nothing is needed if a newer snapshot of that group exists or is being written.
        """
        while self.transfer.damaged:
            number, index, reason = self.transfer.damaged.popleft()
            is_newest = self._groups[number].snapshot_index == index
            if is_newest and not self.compactor.writes(number):
                self.transfer.withdraw(number, index, reason)
                self.compactor.take_again(number)
