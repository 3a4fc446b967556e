"""The service `wal` of a simulated node: the host's `WalList` and a real log, on a disk in memory.

An append reaches the disk's cache at once, so a kill loses nothing. A sync takes time, and makes the cache
durable in the middle of it. So a power cut can strike before the data is safe, or before the node knows.
A strict sync covers only the changes from before its beginning, which is all that a real disk promises.
"""

from collections.abc import Callable, Sequence
from typing import Final

from cluster.external.maelstrom.wal_service import WalList, recovered_entries, recovered_first
from cluster.external.maelstrom.wire import Envelope, Head, MistakeError
from cluster.testing.sim.world.disk import SimDisk
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.heap import EventHeap
from wal import Log, LogIdentity, OpenOptions, SyncPolicy
from wal.faults.draws import Stream, draw
from wal.frame import Record
from wal.recovery import Recovered

_POLICY: Final = SyncPolicy(commit="buffered", driver="inline", prepare="append")
_IDENTITY: Final = LogIdentity(bytes(16), 1)


class _Life:
    """An `Appender` that writes only when the life ends, because only the next life reads the disk.

    A write and a sync for each request would cost a fifth of the simulator's time.
    """

    waits_for_space = False

    def __init__(self, log: Log, recovered: Recovered) -> None:
        self.entries = WalList(self, recovered_entries(log, recovered), recovered_first(recovered))
        self._log = log
        self._records: list[Record] = []
        self._flushed = 0
        self._synced: int | None = None

    @property
    def is_empty(self) -> bool:
        return self.entries.last < self.entries.first

    def append(self, records: Sequence[Record], context: object) -> None:
        self._records += records
        self.entries.completed(context)

    def flush(self, context: object) -> None:
        self._flushed = len(self._records)
        self.entries.completed(context)

    def make_durable(self) -> None:
        self._synced = self._flushed

    def end(self) -> None:
        if self._synced is not None:
            self._write(self._records[: self._synced])
            self._log.flush()
        self._write(self._records[self._synced :])

    def _write(self, records: Sequence[Record]) -> None:
        if records:
            self._log.append(records)


class SimWal:
    """One node's log, through all its lives."""

    def __init__(
        self,
        heap: EventHeap,
        times: DiskTimes,
        stream: Stream,
        reply: Callable[[Envelope], None],
        *,
        strict: bool = False,
    ) -> None:
        self.has_stored = self.has_synced = False
        self.was_emptied = self._had_durable_entries = False
        """Whether this life has recovered no entry, although some were once durable."""
        self._heap, self._times, self._stream, self._reply = heap, times, stream, reply
        self._seed = stream.bits()
        self._disk = SimDisk()
        self._life: _Life | None = None
        self._is_syncing, self._is_strict = False, strict

    def take(self, request: Envelope, head: Head) -> None:
        """Take a request. Raises `MistakeError`."""
        if self._life is None:
            options = OpenOptions(_POLICY, draw_uid=self._stream.bits)
            self._life = _Life(*Log.open(self._disk, "/wal", _IDENTITY, options))
            self.was_emptied = self._had_durable_entries and self._life.is_empty
        self.has_stored |= head.type == "append"
        self.has_synced |= head.type == "sync"
        if not self._life.entries.take(request, head):
            raise MistakeError(
                "flood", "floods the service wal with requests; wait for its replies"
            )
        if not self._is_syncing:
            self._answer(self._life)

    def kill(self) -> None:
        """End with the process."""
        if self._life is not None:
            self._life.end()
        self._life, self._is_syncing, self.was_emptied = None, False, False
        self._disk.kill()

    def power_cut(self, *, torn: bool) -> None:
        """Lose what was not synced, or a part of it."""
        self._disk.power_cut(self._stream if torn else None)

    def _answer(self, life: _Life) -> None:
        if life is not self._life:
            return
        for reply in life.entries.replies():
            self._reply(reply)
        self._is_syncing = life.entries.wants_sync
        if self._is_syncing:
            if self._is_strict:
                life.entries.sync()
            times = self._times
            spread = draw(self._seed, 0, self._heap.now >> 24) % (times.sync_spread + 1)
            half_ns = (times.sync_min + spread + times.slow) // 2
            self._heap.after(half_ns, self._sync, life, half_ns)

    def _sync(self, life: _Life, half_ns: int) -> None:
        if life is self._life:
            if not self._is_strict:
                life.entries.sync()
            life.make_durable()
            self._had_durable_entries |= not life.is_empty
            self._heap.after(half_ns, self._answer, life)
