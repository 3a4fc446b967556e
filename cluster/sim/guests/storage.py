"""The service `wal` of a simulated node: the host's `WalList` and a real log, on a disk in memory.

An append reaches the disk's cache at once, so a kill loses nothing. A sync takes time, and makes the cache
durable in the middle of it. So a power cut can strike before the data is safe, or before the node knows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.sim.world.disk import SimDisk
from cluster.sim.world.driver import DiskTimes
from cluster.sim.world.heap import EventHeap
from node.guest.wal_service import WalList
from node.guest.wire import Envelope, Head, MistakeError
from wal import Log, LogIdentity, OpenOptions, SyncPolicy
from wal.faults.draws import Stream, draw

_POLICY: Final = SyncPolicy(commit="buffered", driver="inline", prepare="append")
_IDENTITY: Final = LogIdentity(bytes(16), 1)


class SimWal:
    """One node's log, through all its lives."""

    def __init__(
        self, heap: EventHeap, times: DiskTimes, stream: Stream, reply: Callable[[Envelope], None]
    ) -> None:
        self.has_stored = self.has_synced = False
        self._heap, self._times, self._stream, self._reply = heap, times, stream, reply
        self._seed = stream.bits()
        self._disk = SimDisk()
        self._list: WalList | None = None
        self._is_syncing = False

    def take(self, request: Envelope, head: Head) -> None:
        """Take a request. Raises `MistakeError`."""
        if self._list is None:
            options = OpenOptions(_POLICY, draw_uid=self._stream.bits)
            self._list = WalList(*Log.open(self._disk, "/wal", _IDENTITY, options))
            self._list.log.on_complete = self._list.done.extend
        self.has_stored |= head.type == "append"
        self.has_synced |= head.type == "sync"
        if not self._list.take(request, head):
            raise MistakeError("flood", "floods wal with requests; wait for its replies")
        if not self._is_syncing:
            self._answer(self._list)

    def kill(self) -> None:
        """End with the process."""
        self._list, self._is_syncing = None, False
        self._disk.kill()

    def power_cut(self, *, torn: bool) -> None:
        """Lose what was not synced, or a part of it."""
        self._disk.power_cut(self._stream if torn else None)

    def _answer(self, entries: WalList) -> None:
        if entries is not self._list:
            return
        for reply in entries.replies():
            self._reply(reply)
        self._is_syncing = entries.wants_sync
        if self._is_syncing:
            times = self._times
            spread = draw(self._seed, 0, self._heap.now >> 24) % (times.sync_spread + 1)
            half_ns = (times.sync_min + spread + times.slow) // 2
            self._heap.after(half_ns, self._sync, entries, half_ns)

    def _sync(self, entries: WalList, half_ns: int) -> None:
        if entries is self._list:
            entries.sync()
            self._heap.after(half_ns, self._answer, entries)
