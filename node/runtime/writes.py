"""The clients' writes of one group, from their arrival to their answer.

A write passes three stages. `submit` admits it to the backlog. `propose` moves it into a batch, where it waits for the
commit. `answer` sends its outcome when that batch is applied. Each stage handles all writes of a turn together, and a
lone write is a list of one.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from node.kv.commands import frees_space
from node.kv.outcomes import Outcomes
from node.limits import QUEUED_BYTES_MAX
from node.ports import LogStore, ReplySink
from node.raft.all_roles import remark
from node.raft.core import Core
from node.raft.quorum import quorum_size
from node.raft.types import FOREVER, NO_NODE, Index, Term
from node.runtime.applier import AppliedBatch
from node.runtime.backlog import Backlog, Piece, Queued, completed
from node.runtime.commit_delay import NEXT_TURN_NS, CommitDelay
from node.runtime.proposer import Proposer
from node.runtime.retries import LARGE_BYTES, SLOW_NS, Retries
from node.runtime.shared import Shared, refuse
from node.runtime.write_meter import acked_writes
from node.sharing import is_exhausted
from node.tracing.writes import Applied
from node.wire.client import Status, WriteAnswer, WriteRequest, encode_write_replies
from wal.common.quantities import MS

_FULL_LEDGER: Final = (
    "the disk is full, and a ledger keeps deleted keys; remove logs, or free some space"
)
_RENEWAL_BEATS: Final = 3
"""Held writes leave so many heartbeats before a lease ends. Each heartbeat causes a turn."""
_RENEWAL_MS: Final = 10_000
"""While a lease ends within this time, renewals pass the held writes: a pause takes up to 4 s, and the answer as long."""


class _Proposed(msgspec.Struct, frozen=True):
    """The requests that wait for a batch to commit, in the order of their entries."""

    term: Term
    pieces: Sequence[Piece]
    proposed_at: int
    """By the meter's clock, which no fault changes."""
    was_held: bool
    """Whether the sync policy has delayed the batch, or limited its size."""


class Writes:
    """The write requests that one group has admitted and not answered yet."""

    def __init__(
        self, core: Core, proposer: Proposer, store: LogStore, replies: ReplySink, shared: Shared
    ) -> None:
        self.backlog = Backlog()
        self.proposed: dict[Index, _Proposed] = {}
        """By the index of the batch's first entry, oldest first."""
        self.proposed_term = Term(0)
        """The term of the newest batch in `proposed`."""
        self.entries_acked = 0
        self.due_at = FOREVER
        """When the commit delay ends, if the backlog waits for it (ns)."""
        self.needs_next_turn = False
        """Whether the backlog waits only for the next turn. A deadline cannot say so while a fault stops the clock."""
        self.writes_max = 0
        """The most writes in a batch (`node.runtime.backlog`); 0: no limit."""
        self.writes_ahead = 0
        """With `writes_max`, the most writes in all batches that wait for disks."""
        self._commit_delay = CommitDelay()
        self._hold_below_bytes = 0
        self._is_rationed = False
        """The arguments of the latest `hold`, with which backpressure slows the proposals."""
        self._proposed_requests = 0
        """How many requests, or pieces of requests, the batches in `proposed` contain."""
        self._retries = Retries()
        self._core = core
        self._proposer = proposer
        self._store = store
        self._replies = replies
        self._meter = shared.meter
        self._pending = shared.pending
        """What waits in all groups of the node, for the limit that they share."""
        self._has_ledger = shared.has_ledger

    # ---- settings --------------------------------------------------------------------------

    def limit_batches(self, writes_max: int, writes_ahead: int) -> None:
        """Limit the writes in one batch, and those in all batches that wait for disks; 0: no limit."""
        self.writes_max = writes_max
        self.writes_ahead = writes_ahead

    def delay_commits(self, delay_ns: int, siblings: int) -> None:
        """Set the commit delay (`node.runtime.commit_delay`); 0 switches it off."""
        if (delay_ns, siblings) != (self._commit_delay.delay_ns, self._commit_delay.siblings):
            self._commit_delay = CommitDelay(delay_ns, siblings)

    def hold(self, below_bytes: int, *, is_rationed: bool = False) -> None:
        """Propose nothing while the backlog is smaller than `below_bytes` (`node.runtime.backpressure`).

        With `is_rationed`, also propose at most one batch per turn.
        """
        self._hold_below_bytes = below_bytes
        self._is_rationed = is_rationed

    @property
    def gathered_writers(self) -> int:
        """For how many writers the commit delay waits; 0 if it does not, as of the last batch."""
        return self._commit_delay.writers

    # ---- admitting -------------------------------------------------------------------------

    def submit(self, requests: Sequence[WriteRequest]) -> None:
        """Queue writes for a batch, or refuse them at once. A write that is refused here will never be applied."""
        status = self._refusal(requests)
        if status is None:
            self._enqueue(requests)
        elif len(requests) > 1:  # their sum does not fit, but some of them may
            for request in requests:
                self.submit([request])
        # If a leader is known, the retry of a pending write is not refused: `join` gives it that write's answer.
        elif self._core.leader == NO_NODE or not self._retries.join(requests[0]):
            (request,) = requests
            text = _FULL_LEDGER if self._has_ledger and status is Status.DISK_FULL else ""
            refuse(self._replies, self._core, (request.client, request.request_id), status, text)

    def _refusal(self, requests: Sequence[WriteRequest]) -> Status | None:
        """Return the status with which to refuse these writes; None if all of them can be queued.

        NOT_LEADER: we do not lead. DISK_FULL: the disk has no space for them. BUSY: too much is waiting already,
        for these clients, for this group, for the disk or for all groups of the node.
        """
        core = self._core
        store = self._store
        if core.leadership is None:
            return Status.NOT_LEADER
        size = sum([len(request.body) for request in requests])
        disk_share = store.space.share_bytes
        if store.space.disk_full or size > store.space.write_bytes_max:
            # Only writes that free space may use the reserve of a full disk.
            disk_share = store.space.delete_bytes_max
            only_deletes = all(frees_space(request.body, request.count) for request in requests)
            if size > disk_share or not only_deletes:
                return Status.DISK_FULL
        if self.writes_max and self.backlog.is_full(requests, self.writes_max):
            return Status.BUSY
        unproposed = self.backlog.bytes + size
        uncommitted = unproposed + core.leadership.uncommitted_bytes
        # Uncommitted writes must fit our share of the disk, because all nodes may store them on the same disk.
        # A write with nothing ahead of it is exempt: waiting cannot help, so its client would repeat it for ever.
        ahead_of_last = uncommitted - len(requests[-1].body)
        if ahead_of_last and uncommitted > disk_share:
            return Status.BUSY
        if not core.accepts(unproposed) or store.queued_bytes + unproposed > QUEUED_BYTES_MAX:
            return Status.BUSY
        # The limit that all groups share. `total` stays 0 on a node with one group.
        total = self._pending.write_bytes
        if total and is_exhausted(QUEUED_BYTES_MAX, total=total, own=ahead_of_last):
            return Status.BUSY
        return None

    def _enqueue(self, requests: Sequence[WriteRequest]) -> None:
        """Add admitted writes to the backlog. The retry of a pending write waits for that write instead."""
        retries = self._retries
        now = self._meter.clock()
        # Usually only large writes are remembered for their retries. If commits are slow, because a policy limits
        # the batches or the oldest batch has waited long, clients will repeat small writes too.
        is_slow = self.writes_max > 0
        if self.proposed and not is_slow:
            oldest = next(iter(self.proposed.values())).pieces[0].whole
            is_slow = now - oldest.arrived_ns >= SLOW_NS
        noted_bytes_min = 0 if is_slow else LARGE_BYTES
        admitted = []
        for request in requests:
            if retries.pending and retries.join(request):
                continue
            key = None
            if len(request.body) >= noted_bytes_min:
                key = retries.expect(request, bytes_min=noted_bytes_min)
            admitted.append(Queued(request, key, now))
        self.backlog.add(admitted)

    # ---- proposing -------------------------------------------------------------------------

    def propose(self, now: int) -> None:
        """Propose the backlog, unless the commit delay holds it until `due_at`.

        A node that has lost the leadership refuses the backlog instead.
        """
        core = self._core
        was_delayed = self.due_at != FOREVER
        self.due_at = FOREVER
        self.needs_next_turn = False
        if core.leadership is None:
            # Until a new leader is known, the backlog waits. Then the refusals can name that leader.
            if core.leader != NO_NODE:
                for queued in self.backlog.clear():
                    self._refuse_queued(queued)
            return
        # The commit delay expects several clients to write again soon, and may wait to put them into one batch.
        if self._commit_delay.writers and not self._lease_is_ending(now):
            if not was_delayed:
                # An ending lease or a lost leadership may have cut the last wait short.
                self._commit_delay.end_wait()
            true_now = self._meter.clock()  # a fault may stop Raft's clock, but not this one
            wait_ns = self._commit_delay.wait_ns(self.backlog, self._proposed_requests, true_now)
            if wait_ns:
                self.due_at = now + wait_ns
                self.needs_next_turn = wait_ns == NEXT_TURN_NS
                return
        self._propose_backlog(now, was_delayed=was_delayed)

    def _propose_backlog(self, now: int, *, was_delayed: bool) -> None:
        """Build batches from the backlog and propose them, until it is empty or must wait.

        With `writes_max`, proposing stops `writes_ahead` entries beyond what is committed and durable. Backpressure
        (`hold`) may stop it too, but lease renewals can pass, and nothing is held if a lease is about to end.
        During a transfer of the leadership all writes wait, so that their refusals can name the new leader.
        """
        core = self._core
        backlog = self.backlog
        index_max = FOREVER
        if self.writes_max:
            index_max = min(core.commit, core.durable_index) + self.writes_ahead
        # Backpressure holds the backlog until it has grown to this size.
        is_held = backlog.bytes < self._hold_below_bytes
        while backlog.clients and core.log.last_index < index_max and not core.hands_over:
            is_renewal = False
            # Under backpressure, a lease renewal goes first, in a batch of its own. Other writes may have to wait.
            if (is_held or self._is_rationed) and not self._lease_is_ending(now):
                is_renewal = self._prefer_renewal(now)
                if not is_renewal:
                    if is_held:
                        return
                    is_held = True  # a rationed group proposes only this batch in this turn
            pieces = backlog.take(self.writes_max, only_first=is_renewal)
            if pieces:
                parts = [(piece.part.count, piece.part.body) for piece in pieces]
                base = self._proposer.propose(parts, now)
                was_held = was_delayed or self.writes_max > 0
                self.proposed[base] = _Proposed(core.term, pieces, self._meter.clock(), was_held)
                self._proposed_requests += len(pieces)
                self.proposed_term = core.term

    def _lease_is_ending(self, now: int) -> bool:
        """Tell whether a lease ends so soon that no write may be held, because its renewal could be among them."""
        margin_ms = _RENEWAL_BEATS * self._core.config.heartbeat_ns // MS
        return self._proposer.lease_left_ms(now) < margin_ms

    def _prefer_renewal(self, now: int) -> bool:
        """If a lease might end during a pause, let a waiting renewal go first. Return whether there is one."""
        return self._proposer.lease_left_ms(now) < _RENEWAL_MS and self.backlog.prefer_renewal()

    # ---- answering -------------------------------------------------------------------------

    def answer(self, applied: AppliedBatch, now: int, *, machine_on_disk: bool) -> None:
        """Reply to the requests in an applied batch, if this node has proposed it."""
        core = self._core
        meta = applied.meta
        batch = self.proposed.pop(meta.base_index, None)
        if self._meter.tracer.open and core.leadership is not None:
            self._trace(applied, batch, machine_on_disk=machine_on_disk)
        if batch is None:
            return
        assert batch.term == meta.term, "`refuse_lost` removes what another leader has replaced"
        if core.outbox.remarks.watched:
            remark(core, "apply", index=meta.last_index, entries=meta.count)
        # The commit delay learns from each answer how many requests were under way at once.
        answered = len(batch.pieces)
        held = self._proposed_requests + self.backlog.requests
        self._commit_delay.note_answer(answered, held, batch.proposed_at, self._meter.clock())
        self._proposed_requests -= answered
        if self.due_at != FOREVER and not self._commit_delay.writers:
            # The backlog was waiting for further clients, but the commit delay expects none after this answer.
            self.due_at = now
        self._reply(batch, applied.outcomes)

    def _reply(self, batch: _Proposed, outcomes: Outcomes) -> None:
        """Count the writes of an applied batch, and answer each request that it completes, and their retries."""
        core = self._core
        meter = self._meter
        parts = [piece.part for piece in batch.pieces]
        meter.acknowledge(acked_writes(parts, batch.pieces[0].whole.arrived_ns))
        meter.batches += 1
        answers: list[WriteAnswer] = []
        for queued, own_outcomes in completed(batch.pieces, outcomes):
            request = queued.request
            meter.requests += 1
            self.entries_acked += request.count
            if meter.tracer.open:
                meter.tracer.replied(request.client, request.request_id)
            answers.append((request.client, request.request_id, own_outcomes))
            if queued.key:
                for client, request_id in self._retries.take(queued.key):
                    answers.append((client, request_id, own_outcomes))
        replies = encode_write_replies(core.config.group, core.leader, core.term, answers)
        self._replies.send_replies(replies)

    def _trace(
        self, applied: AppliedBatch, batch: _Proposed | None, *, machine_on_disk: bool
    ) -> None:
        """Tell the tracer of writes which requests an applied batch contains."""
        senders = []
        if batch is not None:
            senders = [piece.sender for piece in batch.pieces]
        was_held = batch is not None and batch.was_held
        group = self._core.config.group
        base = applied.meta.base_index
        quorum = quorum_size(len(self._core.membership.voters))
        self._meter.tracer.applied(
            Applied(group, base, senders, applied.outcomes, was_held, quorum, machine_on_disk)
        )

    def refuse_lost(self) -> None:
        """After the loss of the leadership, refuse our uncommitted writes with a status that leaves their outcome open.

        A committed batch of ours will still be applied and answered. One that is not committed may
        still be committed by another leader, or may be lost. Its index may even be committed
        already, inside a batch of another leader.
        """
        core = self._core
        for base, batch in list(self.proposed.items()):
            in_log = core.log.batch_of(base)
            is_ours = in_log is not None and (in_log.term, in_log.base_index) == (batch.term, base)
            if is_ours and base <= core.commit:
                continue
            del self.proposed[base]
            self._proposed_requests -= len(batch.pieces)
            for piece in batch.pieces:
                self._refuse_queued(piece.whole)

    def _refuse_queued(self, queued: Queued) -> None:
        """Refuse an admitted write and the retries that wait for it.

        A write that was cut into several batches comes here once for each, but is refused only the first time.
        """
        if queued.is_refused:
            return
        queued.is_refused = True
        attempts = [(queued.request.client, queued.request.request_id)]
        if queued.key:
            attempts += self._retries.take(queued.key)
        for attempt in attempts:
            refuse(self._replies, self._core, attempt, queued.refusal)
