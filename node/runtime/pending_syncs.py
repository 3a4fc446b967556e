"""The writes to the log that are not durable yet, and the messages that must wait for them.

Writes to the log complete in order. A message in `send_after_sync` waits for the latest write, even if its own group
wrote nothing in that turn. Otherwise this could happen: an Append brings an entry, the leader repeats it, and the reply
to the repetition, which needs no write, overtakes the fsync of that entry.
"""

from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

import msgspec

from node.limits import LATE_MESSAGES_MAX
from node.ports import GroupWrite, LogStore, Transport, WriteDone
from node.raft.core import Core
from node.raft.messages import Message
from node.raft.ready import PersistToken
from node.raft.types import GroupId
from node.runtime.group_table import GroupTable
from node.tracing.messages import MessageTrace

_token_of: Final = attrgetter("group", "token")


class PendingSync(msgspec.Struct, frozen=True):
    """One write to the log, for all groups of a turn."""

    number: int
    queued_at: int
    tokens: tuple[tuple[GroupId, PersistToken], ...]
    messages: deque[Message]
    """Limited to the newest, because a disk may stall for hours while every heartbeat needs an answer."""


class PendingSyncs:
    """Gives the groups' writes to the log, and tells their cores when these are durable."""

    def __init__(
        self, table: GroupTable, store: LogStore, transport: Transport, trace: MessageTrace
    ) -> None:
        self.queue: deque[PendingSync] = deque()
        """Oldest first."""
        self.dropped = 0
        """The messages that a full `PendingSync.messages` has lost."""
        self._table = table
        self._store = store
        self._transport = transport
        self._trace = trace

    def append(self, writes: Sequence[GroupWrite], now: int) -> None:
        """Queue one write for the log. Its batches can be read at once."""
        number = self._store.append(writes)
        tokens = tuple(map(_token_of, writes))
        self.queue.append(PendingSync(number, now, tokens, deque(maxlen=LATE_MESSAGES_MAX)))

    def send_after(self, messages: Sequence[Message]) -> None:
        """Hold messages until the latest write is durable. There must be a pending write.

        If more than `LATE_MESSAGES_MAX` messages wait for that write, the oldest are dropped and counted.
        """
        waiting = self.queue[-1].messages
        excess = len(waiting) + len(messages) - LATE_MESSAGES_MAX
        if excess > 0:
            self.dropped += excess
        waiting += messages

    def complete(self, done: WriteDone, now: int) -> None:
        """Tell the cores that the oldest write is durable, and send the messages that have waited for it.

        Each group of that write becomes active, so that the turn handles what its core does in response.
        """
        table = self._table
        sync = self.queue.popleft()
        assert sync.number == done.number, "storage requests complete in order"
        for number, token in sync.tokens:
            group = table.groups[number]
            if self._trace.watched:
                self._trace_sync(group.core, token, now - sync.queued_at)
            group.core.persisted(token, now)
            table.active[number] = group
        if sync.messages:
            self._transport.send(sync.messages)

    @property
    def is_awaited(self) -> bool:
        """Whether the completion of the oldest pending write must wake the main loop for a turn at once.

        A leader's own write commits nothing before a follower answers. The turn for that answer, or for
        the next heartbeat, finds the write complete. So a single put costs the leader one turn less.
        """
        if not self.queue:
            return False
        oldest = self.queue[0]
        # Messages wait for the write, further writes are pending, or a trace must show when it completes.
        if oldest.messages or oldest is not self.queue[-1] or self._trace.watched:
            return True
        for number, token in oldest.tokens:
            core = self._table.groups[number].core
            # A follower or candidate needs the completion at once, and so does a leader that has committed entries
            # which are not durable here yet.
            if core.leadership is None or core.durable_index < core.commit:
                return True
            completes_quorum = core.leadership.quorum_match(token.last_index) > core.commit
            if completes_quorum:
                return True
        return False

    def _trace_sync(self, core: Core, token: PersistToken, took_ns: int) -> None:
        """Record in the trace which entries, term and vote a completed write has made durable.

        Call this before `core.persisted`, because it compares the write with what the core knows to be durable.
        """
        fields = {
            "index": token.last_index,
            "entries": max(0, token.last_index - core.durable_index),
            "took_us": max(0, took_ns // 1000),
        }
        stored = token.hard_state
        before = core.durable_hard_state
        if (stored.term, stored.vote) != (before.term, before.vote):
            fields |= {"term": stored.term, "vote": stored.vote}
        self._trace.did("sync", core.config.group, fields)
