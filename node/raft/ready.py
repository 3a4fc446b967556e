"""`Ready`: the work that the core gives to its caller, and the order in which to do it."""

import msgspec

from node.raft.log_view import LogView
from node.raft.messages import AppendReply, Message, ReadIndex, SnapshotOffer
from node.raft.trace import Remarks
from node.raft.types import Batch, HardState, Index, LogStart, ReadContext, Term


class PersistToken(msgspec.Struct, frozen=True):
    """Identifies a storage request. The caller passes it to `Core.persisted` when the request is durable.

    `epoch` counts truncations of the log. An entry written in an older epoch may have been
    overwritten since, even by one of the same term, so the core ignores it (the ABA problem).
    """

    epoch: int
    hard_state: HardState
    last_index: Index
    last_term: Term


class ReadGrant(msgspec.Struct, frozen=True):
    """The answer to a read (thesis §6.4): serve it once `index` is applied, or refuse it (`ok` is False)."""

    context: ReadContext | ReadIndex
    index: Index
    ok: bool


class Ready(msgspec.Struct, frozen=True):
    """Everything that the core wants done. The caller takes it once per turn.

    The caller must:

    1. Send `send_now`, before or while the disk writes.
    2. Make one storage request, in this order: truncate the log at `truncate_from` (if set), drop the
       log up to `start` (if set), store `hard_state`, append `append`. Requests become durable in the
       order in which they are made.
    3. Send `send_after_sync` only when this request *and all earlier ones* are durable. If there is
       nothing to store, these messages still wait for earlier requests.
    4. Call `Core.persisted(token)` when the request is durable.
    5. Apply entries up to `commit`, and answer `reads`.
    6. Fetch the snapshot of `offer` (if set), and call `Core.install` when it is durable.
    """

    hard_state: HardState | None
    truncate_from: Index | None
    append: tuple[Batch, ...]
    token: PersistToken | None
    send_now: tuple[Message, ...]
    send_after_sync: tuple[Message, ...]
    commit: Index
    reads: tuple[ReadGrant, ...]
    start: LogStart | None = None
    offer: SnapshotOffer | None = None


class Outbox:
    """Collects what the core wants stored, sent and answered. `take` returns it as a `Ready`."""

    def __init__(self) -> None:
        """Start with nothing to do."""
        self.epoch = 0
        """Number of truncations of the log (see `PersistToken`)."""
        self.new_hard_state = False
        """Whether the term, the vote or the memberships must be stored. `Ready` explains the following fields."""
        self.truncate_from: Index | None = None
        self.start: LogStart | None = None
        self.offer: SnapshotOffer | None = None
        self.append: list[Batch] = []
        self.send_now: list[Message] = []
        self.send_after_sync: list[Message] = []
        self.reads: list[ReadGrant] = []
        self.remarks = Remarks()
        """Notes for the dashboard. They need no action, so they are not part of a `Ready`."""

    @property
    def stores(self) -> bool:
        """Whether there is anything to store."""
        if self.new_hard_state or self.append:
            return True
        return self.truncate_from is not None or self.start is not None

    def __bool__(self) -> bool:
        """Tell whether there is anything to do."""
        if self.send_now or self.send_after_sync or self.reads or self.offer:
            return True
        return self.stores

    def truncate(self, index: Index, last_index: Index) -> None:
        """Queue the removal of the entries from `index` on. The log ended at `last_index` until now.

        Batches that are still queued here are simply dropped. The disk truncates only if it was given such entries.
        """
        self.epoch += 1
        # The last index that earlier `Ready` values have given to the disk.
        stored_last = self.append[0].meta.base_index - 1 if self.append else last_index
        self.append = [batch for batch in self.append if batch.meta.base_index < index]
        # Remove the replies of this turn for entries that are truncated now: they will not be durable.
        self.send_after_sync = [
            message
            for message in self.send_after_sync
            if not (isinstance(message, AppendReply) and message.ok and message.index >= index)
        ]
        if index <= stored_last:
            # This also covers an earlier truncation in this turn, which was at a higher index.
            self.truncate_from = index

    def restart(self, start: LogStart) -> None:
        """Drop the whole log, which a snapshot replaces. Conflicting entries are truncated before."""
        self.start = start
        self.append.clear()

    def acknowledge(self, reply: AppendReply) -> None:
        """Queue a positive reply to an Append.

        If a positive reply of the same term is queued already, keep only the one with the higher index.
        """
        for position, waiting in enumerate(self.send_after_sync):
            if isinstance(waiting, AppendReply) and waiting.ok and waiting.term == reply.term:
                reply = waiting if waiting.index > reply.index else reply
                del self.send_after_sync[position]
                break
        self.send_after_sync.append(reply)

    def take(self, hard_state: HardState, log: LogView, commit: Index) -> Ready:
        """Return the collected work as a `Ready`, and start an empty collection."""
        token = None
        if self.stores:
            token = PersistToken(self.epoch, hard_state, log.last_index, log.last_term)
        ready = Ready(
            hard_state=hard_state if self.new_hard_state else None,
            truncate_from=self.truncate_from,
            append=tuple(self.append),
            token=token,
            send_now=tuple(self.send_now),
            send_after_sync=tuple(self.send_after_sync),
            commit=commit,
            reads=tuple(self.reads),
            start=self.start,
            offer=self.offer,
        )
        self.new_hard_state = False
        self.truncate_from = None
        self.start = None
        self.offer = None
        self.append = []
        self.send_now = []
        self.send_after_sync = []
        self.reads = []
        return ready
