"""What the Raft group of a partition stores about it. Only its sequencer writes it, as the group's leader.

The key is the partition's id in decimal. The value is the byte `FORMAT`, and a `PartitionState` as msgpack.
Format 1 lacks that byte and `Epoch.opened_ms`.

The *sequencer* assigns the partition's offsets, and an *epoch* is the range that it assigned in one Raft term. The
next sequencer *closes* the epoch by recording its end. Records are *released* once they are acknowledged.
"""

from itertools import pairwise
from typing import Final

import msgspec
from msgspec.structs import replace

from node.dlog.producers import Open, ProducerState
from node.dlog.quorums import Placement
from node.dlog.records import Totals, Value
from node.formats import check_format

FORMAT: Final = 2
"""The first byte of a stored state. Version 1 lacks this byte, and `Epoch.opened_ms`."""
_ARRAY_FROM: Final = 0x80
"""A msgpack array begins with a higher byte than any version."""


class Epoch(Value, frozen=True):
    """The offsets that one sequencer has given, from `start` on. `number` is its Raft term."""

    number: int
    sequencer: int
    placement: Placement
    start: int
    end: int | None = None
    """The offset after its last record; None while it is open. Once it is set, it never changes."""
    opened_ms: int = 0
    """Unix time. A restore from a copy repeats terms and offsets, but not this. 0 in older data."""

    @property
    def identity(self) -> tuple[int, int]:
        """A value that is unique in the partition, even if a restore from a copy repeats the epoch's number."""
        return self.number, self.opened_ms

    def limit(self, released: int) -> int:
        """Return the offset at which reading this epoch ends: its own end, or `released` while it is open."""
        return released if self.end is None else self.end


class Checkpoint(Value, frozen=True):
    """A summary of the records below `offset`. All of them are released, so recovery begins here."""

    offset: int = 0
    totals: Totals = Totals()
    producers: tuple[ProducerState, ...] = ()
    open: tuple[Open, ...] = ()

    @property
    def stable(self) -> int:
        """The last stable offset."""
        return self.open[0].offset if self.open else self.offset


class PartitionState(Value, frozen=True):
    """The epochs of a partition. Records below `start` are trimmed."""

    version: int = 0
    epochs: tuple[Epoch, ...] = ()
    """Those that still have records, and the newest one."""
    start: int = 0
    checkpoint: Checkpoint = Checkpoint()
    ended: bool = False
    """Whether it will never have another epoch."""

    @property
    def open_epoch(self) -> Epoch | None:
        """The epoch that has no closing record."""
        return self.epochs[-1] if self.epochs and self.epochs[-1].end is None else None

    def epoch_at(self, offset: int) -> Epoch | None:
        """Return the epoch that contains `offset`, or the oldest one if that is trimmed. None: all end before it."""
        return next(
            (epoch for epoch in self.epochs if epoch.end is None or offset < epoch.end), None
        )

    def excluded_from(self, epoch: int) -> int | None:
        """Return the offset from which the stored batches of an epoch are not part of the log and may be deleted.

        That is the end of a closed epoch. Return None if the epoch is still open, or is newer than this state.
        """
        if not self.epochs or epoch > self.epochs[-1].number:
            return None
        for listed in reversed(self.epochs):
            if listed.number == epoch:
                return listed.end
        return 0  # the epoch was forgotten, because it has no records left

    def next_version(self) -> PartitionState:
        """Return a copy of the state with the version increased by one.

        The copy omits the epochs that have no records left, because they were empty or are trimmed. The newest
        epoch always stays.
        """
        for earlier, later in pairwise(self.epochs):
            assert earlier.number < later.number, "each epoch has a higher term"
            assert earlier.end == later.start, (
                "only the newest epoch is open, and offsets have no holes"
            )
        # These epochs are all closed, so `limit` returns their end and ignores its argument.
        # An epoch still has records if it ends after its own start, and after the trimmed offsets.
        kept = (
            epoch for epoch in self.epochs[:-1] if epoch.limit(0) > max(epoch.start, self.start)
        )
        return replace(self, version=self.version + 1, epochs=(*kept, *self.epochs[-1:]))


_STATE: Final = msgspec.msgpack.Decoder(PartitionState)


def pack_state(state: PartitionState) -> bytes:
    """Return the value that the partition's group stores."""
    return bytes([FORMAT]) + msgspec.msgpack.encode(state)


def unpack_state(partition: int, stored: bytes | memoryview) -> PartitionState:
    """Decode a value of any known version. Raises `NewerFormatError`."""
    # Format 1 has no version byte, and begins directly with the msgpack array.
    if stored[0] >= _ARRAY_FROM:
        return _STATE.decode(stored)
    check_format(f"the state of partition {partition} of the distributed log", stored[0], FORMAT)
    return _STATE.decode(stored[1:])
