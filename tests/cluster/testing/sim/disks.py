"""Writes and reads simulated disks."""

import json

from cluster.external.maelstrom.wire import decode_line, envelope_of
from cluster.testing.sim.guests.storage import SimWal
from cluster.testing.sim.world.disk import SimDisk
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.heap import EventHeap
from wal.common.quantities import SECOND
from wal.faults.draws import Stream


def written(disk: SimDisk, path: str, content: bytes, *, synced: bool) -> None:
    """Create a file with a durable name and this content."""
    file = disk.open(path, create=True)
    disk.sync_dir(path.rpartition("/")[0])
    file.pwritev([content], 0)
    if synced:
        file.datasync()


def content_of(disk: SimDisk, path: str) -> bytes:
    file = disk.open_read(path)
    return file.pread(file.size(), 0)


def asked_wal(seed=1):
    """Return the service `wal` of a program, and a function that sends a request and returns the reply."""
    heap, replies = EventHeap(), []
    wal = SimWal(heap, DiskTimes(), Stream(seed), replies.append)

    def ask(kind, **fields):
        request = envelope_of("n0", "wal", {"type": kind, "msg_id": 1, **fields})
        wal.take(*decode_line(request.line()))
        heap.run_until(heap.now + SECOND)
        return json.loads(bytes(replies.pop().body))

    return wal, ask
