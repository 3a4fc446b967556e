"""A distributed log as the target of the cluster's own load (`cluster.emulator.load.live.Target`).

Every put is a record whose key chooses the partition. `cluster.emulator.load.offsets` counts the lost ones.
The target creates the log itself, with the fixed name `LOG` and a `Layout` that the knobs describe.
"""

import contextlib
import secrets
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Final

import msgspec

from cluster.client.connections import Endpoints
from cluster.client.dlog import changes
from cluster.client.dlog.admin import Admin, new_id
from cluster.client.dlog.writer import RECORD_OVERHEAD_BYTES, Chunk, LogWriter
from cluster.client.types import ClientError
from cluster.emulator.knobs.records import COPIES, LOG, Layout
from cluster.emulator.load.offsets import AcknowledgedRecords
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future as LoopFuture
from node.dlog.quorums import Replication
from node.dlog.records import Record
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from node.limits import MIB
from wal.common.quantities import SECOND
from wal.common.system.clock import monotonic_ns

RETAIN_BYTES: Final = 64 * MIB
"""Of all partitions together."""
STICKY_BLOCK: Final = 4_096
"""Offsets for each copyset, so that the disks take turns every second or so."""


class RecordTarget:
    """Writes the load's puts as records. Call `lay_out` and `read` only while no put is under way."""

    def __init__(self, endpoints: Endpoints, dlog_groups: int) -> None:
        self._admin = Admin(endpoints)
        self._groups = dlog_groups
        self._writer: LogWriter | None = None
        self._records = AcknowledgedRecords()
        self.layout: Layout | None = None
        """The layout of the log that this target has made."""

    def lay_out(self, layout: Layout | None) -> None:
        """Replace the log with an empty one of this layout, unless it has that layout already.

        With None, only remove the log. Raises `ClientError`.
        """
        log = self._own_log()
        if log is not None and self.layout == layout:
            return
        with contextlib.suppress(changes.NoSuchLogError):
            self._admin.remove(LOG)
        self._writer = self.layout = None
        self._records.partitions.clear()
        if layout is not None:
            # A multiple of the number of groups puts the first partition into the same Raft group in every layout,
            # so its sequencer stays on the same node.
            first_id = new_id() // self._groups * self._groups
            log = changes.divided(_spec_of(layout), layout.partitions, first_id)
            self._admin.add(log)
            self._admin.offsets(log)  # waits until the sequencer of each partition answers
            # The random producer id lets the sequencers recognise a retried batch.
            self._writer = LogWriter(self._admin.session.router, log, secrets.randbits(62))
            self.layout = layout

    def put_nowait(self, key: bytes, value: bytes, timeout: float, /) -> Future[Outcome]:
        """See `Target`."""
        return self._admin.session.submit(lambda: self._append(key, value, timeout))

    async def _append(self, key: bytes, value: bytes, timeout_s: float) -> Outcome:
        """Append a put as a record, and wait for its offset. Raises `ClientError`."""
        writer = self._writer
        answer = LoopFuture[Outcome | ClientError]()
        assert writer is not None

        def count(chunk: Chunk) -> None:
            """Set `answer`, and count the record if it was acknowledged. The writer calls this in offset order."""
            ((_, position),) = chunk.outcomes  # the chunk has one record
            if isinstance(position, ClientError):
                answer.set(position)
            else:
                partition, offset = position
                answer.set(self._records.add(key, partition, offset))

        size = RECORD_OVERHEAD_BYTES + len(key) + len(value)
        deadline = monotonic_ns() + int(timeout_s * SECOND)
        writer.write(Chunk([Record(value, key)], [size], deadline, count))
        outcome = await answer
        if isinstance(outcome, ClientError):
            raise outcome
        return outcome

    def read(self, keys: Sequence[bytes], /) -> list[KeyValue | None]:
        """Return the keys for the audit. The version of each counts its acknowledged records that the log still has."""
        log = self._own_log() if self._records.partitions else None
        # `checkpoint` confirms the end offset (`released`) through Raft, so no deposed sequencer can report it.
        ends = self._admin.checkpoint(log, [*self._records.partitions]) if log else {}
        return self._records.read(keys, {number: end.released for number, end in ends.items()})

    def close(self) -> None:
        """See `Target`."""
        self._admin.close()

    def _own_log(self) -> LogSpec | None:
        """Return the present version of the log that this target has made; None if somebody has removed it."""
        with contextlib.suppress(changes.NoSuchLogError):
            return self._admin.log(self._writer.log) if self._writer else None
        return None


def _spec_of(layout: Layout) -> LogSpec:
    """Return the specification of the log for a layout, still without its partitions."""
    replication = {
        "n": COPIES,  # copies of each record
        "w": layout.write_quorum,  # copies that must be durable before the acknowledgement
        "copysets": layout.copysets,
        "block": STICKY_BLOCK,
    }
    return LogSpec(
        LOG,
        replication=msgspec.convert(replication, Replication),
        sequencer_stores=not layout.coordinator,
        retain_bytes=RETAIN_BYTES // layout.partitions,
    )
