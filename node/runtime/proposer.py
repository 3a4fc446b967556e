"""Turns entries into batches, and appends them to the log of a group that this node leads."""

from collections.abc import Sequence

from node.kv.commands import Operation, encode, encode_close_session, encode_open_session
from node.ports import StateMachine
from node.raft.core import Core
from node.raft.types import FOREVER, Buffer, Index, Role
from node.runtime.leader_clock import LeaderClock
from node.wire.codec import build_batch, single_entry_part
from node.wire.compression import BatchCompression


class Proposer:
    """Gives each new batch its index, term and replicated time. Only a leader may use it."""

    def __init__(
        self, core: Core, machine: StateMachine, compression: BatchCompression, noop: bytes
    ) -> None:
        """`noop` is the entry that advances the replicated time when no client writes."""
        self._core = core
        self._machine = machine
        self._compression = compression
        self._noop = noop
        self._clock = LeaderClock(machine)

    def propose(self, parts: Sequence[tuple[int, Buffer]], now: int) -> Index:
        """Append one batch with the current replicated time, and return the index of its first entry.

        Each part is a number of entries and their encoded body (see `build_batch`).
        """
        core = self._core
        self._clock.lead(core.term, now)
        base = Index(core.log.last_index + 1)
        place = (core.config.group, core.term, base)
        core.propose(build_batch(place, self._clock.time_ms(now), parts, self._compression))
        return base

    def propose_entry(self, entry: bytes, now: int) -> None:
        """Append a batch with one entry of the node's own."""
        self.propose([single_entry_part(entry)], now)

    def propose_operations(self, operations: Sequence[Operation], now: int) -> None:
        """Append a batch that opens a session, runs the node's own operations in it, and closes it."""
        session = self._core.log.last_index + 1  # the index of the entry that opens it
        entries = [encode_open_session()]
        for seq, operation in enumerate(operations, 1):
            # The second `seq` acknowledges all earlier replies, because nobody will ask for them.
            entries.append(encode(operation, session, seq, seq))
        entries.append(encode_close_session(session, len(operations) + 1))
        self.propose([single_entry_part(entry) for entry in entries], now)

    def lease_left_ms(self, now: int) -> int:
        """Return the replicated time until the first lease ends; FOREVER if there is none.

        The call of `lead` keeps a new leader's time still until a batch of its term is applied.
        """
        self._clock.lead(self._core.term, now)
        state = self._machine.state
        lease = state.first_to_end() if state.leases else None
        return FOREVER if lease is None else lease.deadline_ms - self._clock.time_ms(now)

    def advance_time(self, applied: Index, now: int, *, is_disk_full: bool) -> None:
        """As the leader, append a no-op if a lease is due to end and all batches are applied.

        Leases end only when an applied batch carries a late enough time, so an idle group needs this no-op. While
        the disk is full, the replicated time stands still instead.
        """
        core = self._core
        if is_disk_full:
            # Renewals may be refused now. If time passed, the leases of living clients would end.
            self._clock.reset(now)
            return
        # Only a leader that is not handing over may propose. An unapplied batch may already carry a late enough time.
        if core.role is not Role.LEADER or core.hands_over or applied < core.log.last_index:
            return
        self._clock.lead(core.term, now)
        due_ms = self._machine.due_ms
        if due_ms is not None and self._clock.time_ms(now) >= due_ms:
            self.propose_entry(self._noop, now)
