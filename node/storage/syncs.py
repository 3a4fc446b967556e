"""What a Raft log syncs even while syncs are off. Only the writes of clients may be lost then.

Nodes and tools give up durable data because Raft has committed something: a node retires, a storage node deletes
records, the archiver trims a log. That must never be undone by a power cut. So a node syncs these writes before it
reports them as stored, and they are durable on a majority when they commit:

* A term, a vote or a membership, with the entries that come with it.
* The first entry of a term. It commits earlier entries, which another leader could overwrite without it (Raft §5.4.2).
* All entries of the partitions' groups: epochs, checkpoints and trims.
* The reserved keys (`node.kv.reserved`).

The end of a lease is not synced, although it deletes such keys. If it is lost, the lease only expires again, and
whatever relies on it comes later in the same log.

`node.dlog.syncs` does the same for records.
"""

from collections import deque
from collections.abc import Callable, Container, Sequence
from contextlib import suppress

import msgspec

from node.kv.reserved import find_reserved
from node.limits import BATCH_BODY_BYTES_MAX
from node.ports import GroupWrite, WriteDone
from node.raft.types import Batch
from wal import AppendHandle, ClosedLogError, Log, Recovered
from wal.compression import codec_of, decompress
from wal.frame import flags_of


class Flush(msgspec.Struct, frozen=True):
    """The context of a forced sync in the log. Whoever takes its completion calls `done`."""

    done: Callable[[], None]


class ForcedSyncs:
    """Holds back the completion of a write until the write has the sync that it needs. Main thread."""

    def __init__(self, log: Log, recovered: Recovered, report: Callable[[WriteDone], None]) -> None:
        """`report` gets each write that may be acknowledged, in the order of the log."""
        self._log = log
        self._report = report
        self._last_terms: dict[int, int] = {
            group: found.batches[-1].term
            for group, found in recovered.groups.items()
            if found.batches
        }
        """For each group, the term of the last batch that the log has completed."""
        self._held: deque[list[WriteDone]] = deque()
        """For each forced sync in progress: the write that needs it, and the later writes."""
        self._unsynced_at: int | None = None
        """The position of the last record that completed without a sync."""
        self.always_synced: Container[int] = ()
        """The groups all of whose writes need a sync."""

    @property
    def is_buffered(self) -> bool:
        """Whether syncs are off, or this process has ever completed a write without one.

        A later sync here does not end this, because other nodes may have lost such writes before theirs.
        """
        return self._log.policy.commit == "buffered" or self._unsynced_at is not None

    def is_syncing(self) -> bool:
        """Tell whether the log is syncing completed writes: for a forced sync, or because syncs are on again."""
        # Every completed write is durable already.
        if self._unsynced_at is None or self._log.durable > self._unsynced_at:
            return False
        return bool(self._held) or self._log.policy.commit != "buffered"

    def sync(self, done: Callable[[], None]) -> None:
        """Make the completed writes durable, and then call `done`."""
        # Every completed write is durable already.
        if self._unsynced_at is None or self._log.durable > self._unsynced_at:
            done()
            return
        with suppress(ClosedLogError):  # the node is stopping, so nobody waits for `done`
            self._log.flush(Flush(done))

    def complete(self, number: int, writes: Sequence[GroupWrite], handle: AppendHandle) -> None:
        """Report a write that the log has completed, or hold it until a sync if it must be durable (`needs_sync`).

        A write is also held while an earlier one is, so that writes are reported in order.
        """
        must_sync = False
        for write in writes:
            # One group's need is enough, but the loop goes on to record every group's last term.
            if not handle.synced and not must_sync:
                last_term = self._last_terms.get(write.group, 0)
                must_sync = needs_sync(write, last_term, self.always_synced)
            if write.append:
                self._last_terms[write.group] = write.append[-1].meta.term
        if not handle.synced:
            self._unsynced_at = handle.positions[-1]
        done = WriteDone(number)
        if must_sync:
            self._held.append([done])
            self.sync(self._report_held)
        elif self._held:
            self._held[-1].append(done)  # it must not overtake an earlier write
        else:
            self._report(done)

    def _report_held(self) -> None:
        """Report the writes that waited for the oldest forced sync."""
        for done in self._held.popleft():
            self._report(done)


def needs_sync(write: GroupWrite, last_term: int, always: Container[int]) -> bool:
    """Tell whether a write must be synced even while syncs are off. The module's docstring gives the reasons.

    `last_term` is the term of the group's previous batch. `always` has the groups whose writes are all synced.
    """
    if write.hard_state is not None or write.group in always:
        return True
    # The write contains the first entry of a term.
    if write.append and write.append[-1].meta.term != last_term:
        return True
    return any(map(_may_have_reserved_key, write.append))


def _may_have_reserved_key(batch: Batch) -> bool:
    """Tell whether the bytes of a batch contain a reserved key.

    Searching is faster than decoding the entries. A value that looks like such a key only costs a sync.
    """
    body = batch.body
    if flags := flags_of(batch.header):
        body = decompress(codec_of(flags), body, BATCH_BODY_BYTES_MAX)
    return find_reserved(body) is not None
