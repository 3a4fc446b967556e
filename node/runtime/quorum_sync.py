"""While syncs are off, a quorum syncs a log's entries before a node takes a snapshot of them.

A snapshot replaces the durable log before it. If the other nodes then lost some of its entries in a power cut, they
would write other ones in their place. The node could never follow them again, because it cannot undo a snapshot.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from node.ports import LogStore
from node.raft.core import Core
from node.raft.messages import Message
from node.raft.quorum import is_quorum
from node.raft.types import GroupId, LogStart, NodeId, Term
from node.runtime.group import GroupRuntime
from node.wire.messages import LogSync, LogSyncReply
from wal.common.quantities import MS, SECOND

REPEAT_NS: Final = 100 * MS
"""A peer may get the entry only after the question."""
GIVE_UP_NS: Final = 5 * SECOND
"""Meanwhile no other group can take a snapshot. Long timers and slow disks add to this."""


@dataclass(slots=True)
class _Question:
    core: Core
    place: LogStart
    holders: set[NodeId]
    """The nodes that have confirmed the entry at `place`, and this node."""
    ask_at: int
    deadline: int


class QuorumSync:
    """Asks the peers of one node, for one snapshot at a time, and answers theirs. Main thread."""

    def __init__(self, groups: Mapping[GroupId, GroupRuntime], store: LogStore) -> None:
        self.outbox: list[Message] = []
        self._groups = groups
        self._store = store
        self._question: _Question | None = None
        """Our own request to sync, while it waits for a quorum."""
        self._flushing: set[NodeId] = set()
        """The peers whose questions wait for our disk. Their repetitions are dropped."""

    @property
    def is_waiting(self) -> bool:
        """Whether the snapshot must not be written yet."""
        return self._question is not None

    def take_outbox(self) -> list[Message]:
        """Return the messages that the caller must send, and forget them."""
        messages = self.outbox
        self.outbox = []
        return messages

    def begin(self, core: Core, place: LogStart, now: int) -> None:
        """Start asking the peers to sync their logs up to `place`, where a new snapshot ends.

        Nothing is asked if syncs have always been on, or if this node alone is a quorum. This node counts as having
        the entries, because the snapshot will make them durable here.
        """
        own = {core.config.node}
        if self._store.is_buffered and not is_quorum(core.membership, own):
            # Wait longer with slow timers, and add the time that a write waits for its sync.
            wait_ns = max(GIVE_UP_NS, 4 * core.timeouts.high) + core.queue_ns
            self._question = _Question(core, place, own, now, now + wait_ns)

    def step(self, now: int) -> bool:
        """Send `LogSync` to the peers that have not confirmed yet, every `REPEAT_NS`.

        Return False, and stop asking, if no quorum has confirmed by the deadline. Otherwise return True.
        """
        if (question := self._question) is None:
            return True
        if now >= question.deadline:
            self._question = None
            return False
        if now >= question.ask_at:
            question.ask_at = now + REPEAT_NS
            config = question.core.config
            place = question.place
            self.outbox += [
                LogSync(config.group, config.node, peer, Term(0), place.index, place.term)
                for peer in question.core.peers
                if peer not in question.holders
            ]
        return True

    def take(self, message: LogSync | LogSyncReply) -> None:
        """Handle a peer's request to sync our log, or its confirmation of our own request.

        For a request, sync and then answer, provided that our log has the entry. For a confirmation, count the
        peer, and stop waiting once a quorum has confirmed.
        """
        if isinstance(message, LogSync):
            if message.sender not in self._flushing and self._has(message):
                self._flushing.add(message.sender)
                self._store.sync(partial(self._answer, message))
        elif (question := self._question) is not None:
            asked = question.core.config.group, question.place.index, question.place.term
            if (message.group, message.index, message.last_term) == asked:
                question.holders.add(message.sender)
                if is_quorum(question.core.membership, question.holders):
                    self._question = None

    def _has(self, asked: LogSync) -> bool:
        """Tell whether our log has stored the entry that a peer asks for, with the same index and term.

        If a snapshot has replaced that entry, only the term of the snapshot's last entry is known, so compare that
        term instead. If it matches, one leader wrote both entries, and so our log had the earlier one too.
        """
        if (group := self._groups.get(asked.group)) is None:
            return False
        log = group.core.log
        term = log.term_at(max(asked.index, log.start.index))
        return term == asked.last_term and asked.index <= group.core.durable_index

    def _answer(self, asked: LogSync) -> None:
        """Confirm the entry after our sync, unless a new leader has replaced it meanwhile."""
        self._flushing.discard(asked.sender)
        if self._has(asked):
            # The reply swaps sender and receiver. Raft does not see it, so its term is 0.
            head = asked.group, asked.to, asked.sender, Term(0)
            self.outbox.append(LogSyncReply(*head, asked.index, asked.last_term))
