"""Applies the committed batches of one group to its state machine, and loads snapshots into it.

Both may take long, so both advance in steps of a few milliseconds. Between two steps the machine holds only a part of
the batch or snapshot, and nobody may read it.
"""

from collections.abc import Generator, Iterator

import msgspec

from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcomes
from node.limits import UNCACHED_BYTES_MIN
from node.ports import Loaded, LogStore, SnapshotError, StateMachine
from node.raft.core import Core
from node.raft.types import BatchMeta, Index
from node.runtime.shared import Shared


class AppliedBatch(msgspec.Struct, frozen=True):
    """A batch that the machine has applied whole, with one outcome per entry."""

    meta: BatchMeta
    outcomes: Outcomes


class Applier:
    """Moves the applied index of one group towards its commit index."""

    def __init__(
        self, core: Core, machine: StateMachine, store: LogStore, shared: Shared, *, on_disk: bool
    ) -> None:
        """`on_disk` says that the machine keeps its state across a restart."""
        self.index = core.log.start.index
        """The machine has applied the log up to here."""
        self.entries = 0
        """The entries that this process has applied, without those in snapshots."""
        self.bytes = 0
        """The size of their batches."""
        self.on_disk = on_disk
        self.steps: Iterator[AppliedBatch | None] | None = None
        """The rest of a long batch or of a snapshot, if one has begun."""
        self._skipped = 0
        """How many entries could not be decoded, and so had no effect."""
        self._core = core
        self._machine = machine
        self._store = store
        self._compression = shared.compression
        self._say = shared.say

    def start_at(self, index: Index) -> None:
        """Set the applied index at the start of the process. The machine already has that state."""
        self.index = index

    def load(self, snapshot: Loaded) -> None:
        """Replace the machine's state by a snapshot in the next steps. A half-applied batch is dropped."""
        self.steps = self._load_in_steps(snapshot)

    @property
    def may_apply(self) -> bool:
        """Whether a committed batch is ready for the machine.

        A machine on disk gets only entries that are durable here. Otherwise a kill could leave it ahead of the log.
        """
        core = self._core
        return self.index < core.commit and (not self.on_disk or self.index < core.durable_index)

    def step(self) -> AppliedBatch | None:
        """Do one step of the snapshot or batch in progress, or begin the next batch.

        Return the batch if this step has completed it. Otherwise, and for every step of a snapshot, return None.
        """
        if self.steps is None:
            self.steps = self._apply_in_steps()
        applied = next(self.steps, None)
        if applied is not None:
            self.steps = None
        return applied

    def _load_in_steps(self, snapshot: Loaded) -> Iterator[None]:
        """Load one chunk of a snapshot per step, and then set the applied index to the end of the snapshot."""
        try:
            yield from self._machine.load(snapshot.chunks)
        except ValueError as error:
            raise SnapshotError(snapshot.path, str(error)) from None
        self.index = snapshot.place.index
        # No step of a snapshot yields a batch, so `step` cannot see the end. Mark it here.
        self.steps = None

    def _apply_in_steps(self) -> Generator[AppliedBatch | None]:
        """Apply the next committed batch, and advance the applied index.

        Each step yields None, except the last one, which yields the batch with its outcomes.
        """
        group = self._core.config.group
        batch = self._store.read(group, Index(self.index + 1))
        meta = batch.meta
        last_index = meta.last_index
        assert last_index <= self._core.commit, "only whole batches are committed"
        body = self._compression.plain(batch)
        outcomes = yield from self._machine.apply_in_steps(meta, batch.leader_time_ms, body)
        # `run` is set if all entries have succeeded with consecutive revisions. Then none was skipped.
        if not outcomes.run:
            for position in outcomes.places_of(OutcomeCode.BAD_OPERATION):
                self._report_skipped(meta.base_index + position)
        self.index = last_index
        self.entries += meta.count
        self.bytes += meta.size
        # Free the memory of a large batch, unless we lead and must still send it to a follower.
        if meta.size >= UNCACHED_BYTES_MIN:
            leadership = self._core.leadership
            if leadership is None or leadership.has_sent(last_index):
                self._store.uncache(group, meta.base_index)
        yield AppliedBatch(meta, outcomes)

    def _report_skipped(self, index: int) -> None:
        """Report the 1st, 2nd, 4th, … entry that cannot be decoded.

        Any client can commit such an entry, so it must neither stop the nodes nor flood their log files.
        """
        self._skipped += 1
        # Only a power of two has exactly one bit set.
        if self._skipped.bit_count() == 1:
            self._say(
                f"group {self._core.config.group}: entry {index} cannot be decoded and has no effect"
                f" ({self._skipped} since this start); a faulty client or a later release of raftdeck wrote it"
            )
