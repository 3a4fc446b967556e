"""Rebuilds a partition from its state in Raft and the batches on the disks, which may be newer or older.

This is `node.dlog.recovery` without nodes. The partition ends at its first hole, unless something proves that
later offsets were released. Such a hole is lost data: it stays, so that no offset is used twice.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cluster.services.backup.logs import Loss, loss_in
from cluster.services.backup.record_files import Copy, RecordFiles
from node.dlog.catalog import LogSpec
from node.dlog.epochs import Checkpoint, Epoch, PartitionState
from node.dlog.producers import Producers
from node.dlog.quorums import Placement
from node.dlog.records import Batch, Head, Origin, Record, pack
from wal.checksum import crc32c

_MARKER: Final = bytes(pack([Record(None, time_ms=1)]))


class Rebuilt:
    """One partition: the `copies` and `gaps` of its offsets up to `end`."""

    def __init__(
        self, log: LogSpec, number: int, stored: PartitionState, files: RecordFiles, *, live: bool
    ) -> None:
        """`live`: the nodes were running while `files` read one after the other."""
        self.log, self.number, self.id = log, number, log.partitions[number].id
        self.stored, self.end = stored, stored.start
        self.copies: list[Copy] = []
        self.gaps: list[range] = []
        self.producers = Producers(stored.checkpoint.producers, stored.checkpoint.open)
        self._files, self._totals = files, stored.checkpoint.totals
        self._anywhere = Placement(log.replication, tuple(sorted({*files.intact, *files.troubles})))
        found = [copy for _, copy in sorted(files.copies[self.id].items())]
        self._epochs = self._all_epochs(found)
        # Survivors may have missed a whole epoch, which can be on any nodes.
        newest = self._epochs[-1].placement if live and self._epochs else self._anywhere
        self.is_whole = stored.ended or not files.troubles or newest.can_seal(files.intact)
        """Whether the files surely have the last batch that was acknowledged with syncs on."""
        # No file tells whether syncs were off. Then a survivor may have lost what it had acknowledged.
        self._has_tail = not self.is_whole if live else bool(files.troubles and not stored.ended)
        with_epochs = replace(stored, epochs=tuple(self._epochs))
        found = [copy for copy in found if _is_in(with_epochs, copy.head)]
        released = stored.checkpoint.offset
        if not (live and self.is_whole):  # otherwise a hole was filled after its files were read
            released = max(released, max((copy.head.released for copy in found), default=0))
        for copy in found:
            if copy.head.offset > max(self.end, released):
                break
            self._append(copy)
        self.reach(released)

    def _all_epochs(self, found: list[Copy]) -> list[Epoch]:
        """Add the epochs that began after the stored state. Each ends those before it."""
        epochs = list(self.stored.epochs)
        for head in (copy.head for copy in found):
            if not epochs or head.epoch > epochs[-1].number:
                opened_ms = head.totals.appended_ms
                newer = Epoch(head.epoch, 0, self._anywhere, head.released, None, opened_ms)
                epochs = [*_closed(epochs, newer.start), newer]
        return epochs

    def _append(self, copy: Copy) -> None:
        self.reach(copy.head.offset)
        self.copies.append(copy)
        self.end = copy.head.end
        if self.end > self.stored.checkpoint.offset:
            self._totals = copy.head.totals
            self.producers.add(copy.head)

    def reach(self, offset: int) -> None:
        """Note that the offsets below this one were released."""
        if offset > self.end:
            start = (
                self.gaps.pop().start if self.gaps and self.gaps[-1].stop == self.end else self.end
            )
            self.gaps.append(range(start, offset))
            self.end = offset

    @property
    def start(self) -> int:
        """The first offset. Lost records at the beginning count as trimmed."""
        return max(self.stored.start, self.copies[0].head.offset) if self.copies else self.end

    def mark(self, origin: Origin) -> None:
        """Append the marker of a transaction."""
        epoch, size = self._epochs[-1].number, len(_MARKER)
        totals = replace(self._totals, size=self._totals.size + size)
        self._epochs = _closed(self._epochs, self.end)
        self._append(
            Copy(
                Head(
                    self.id, epoch, self.end, 1, (), self.end, totals, origin, size, crc32c(_MARKER)
                )
            )
        )

    def state(self) -> PartitionState:
        """Return the state with every epoch closed."""
        assert not self.producers.open, "every transaction has its marker"
        epochs = _closed(self._epochs or [Epoch(1, 0, self._anywhere, 0)], self.end)
        checkpoint = Checkpoint(self.end, self._totals, self.producers.states())
        state = replace(self.stored, epochs=tuple(epochs), start=self.start, checkpoint=checkpoint)
        return state.next_version()

    def batch(self, copy: Copy) -> Batch:
        """Read one of `copies`. Raises `CommandError`."""
        return self._files.read(copy) if copy.directory else Batch(copy.head, _MARKER)

    def losses(self) -> Iterator[Loss]:
        """Yield what is missing, or may be."""
        for gap in self.gaps:
            yield loss_in(self.log, self.number, "records", gap, "no node has a readable copy")
        if self._has_tail:
            yield self._tail()

    def _tail(self) -> Loss:
        """Name the first offset that the files cannot vouch for.

        Only a checkpoint proves that a batch is in the log for good. A later one may be from a sequencer whose
        successor gave the same offsets to other records. It is kept, because it may have been acknowledged too.
        """
        proven = self.stored.checkpoint.offset
        start = next((x.head.offset for x in self.copies if x.head.end > proven), self.end)
        text = f"log {self.log.name}, partition {self.number}: records from offset {start} on, if the lost or damaged nodes had any"
        if self.is_whole:
            text += " that were acknowledged with syncs off"
        if start < self.end:
            text += f"; offsets {start} to {self.end - 1} are in the new cluster, but may hold other records than the acknowledged ones"
        return Loss("tail", text, self.log.name, self.number, start)


def _closed(epochs: list[Epoch], end: int) -> list[Epoch]:
    """Let the last epoch end at an offset, and none after it."""
    cut = [replace(x, start=min(x.start, end), end=min(x.limit(end), end)) for x in epochs]
    return [*cut[:-1], *(replace(last, end=end) for last in cut[-1:])]


def _is_in(state: PartitionState, head: Head) -> bool:
    end = state.excluded_from(head.epoch)
    return head.end > state.start and (end is None or head.end <= end)
