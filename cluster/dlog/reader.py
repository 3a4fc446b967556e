"""The consumer of one partition, without I/O: locate the epoch, survey the copies, fetch them."""

from __future__ import annotations

from itertools import takewhile
from typing import cast

import msgspec

from cluster.client.types import NoQuorumDefiniteError
from cluster.dlog.errors import DataLossError, LogError, TrimmedError, error_of
from cluster.dlog.router import Router
from node.dlog import copies
from node.dlog.catalog import LogSpec
from node.dlog.copies import Found, Gap
from node.dlog.host import names
from node.dlog.loop import MS, patience
from node.dlog.messages import Describe, Failed, Place
from node.dlog.records import Batch, unpack_records


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A `Record` as a consumer gets it. Epoch and offset together are its LSN."""

    partition: int
    offset: int
    epoch: int
    value: bytes | None
    key: bytes | None
    time_ms: int
    headers: tuple[tuple[str, bytes | None], ...]
    schema: int


def entries_of(batch: Batch, partition: int, start: int = 0) -> list[Entry]:
    """Decode a batch from an offset on. Compaction may have removed some records."""
    head, appended_ms = batch.head, batch.head.totals.appended_ms
    return [
        Entry(partition, offset, head.epoch, x.value, x.key, x.time_ms or appended_ms, x.headers, x.schema)
        for offset, x in enumerate(unpack_records(batch.payload), head.offset)
        if x is not None and offset >= start
    ]  # fmt: skip


class Reader:
    """Reads from `offset` on. Only one `read` may run at a time."""

    def __init__(self, router: Router, log: LogSpec, number: int, offset: int) -> None:
        self.offset = offset
        self.has_ended = False
        """Whether it has read all of a partition that was split or merged."""
        self._router, self._loop = router, router.loop
        self._number, self._id, self._copies = number, log.partitions[number].id, log.replication.r
        self._ahead: list[Found] = []

    async def read(self, deadline: int) -> list[Batch]:
        """Return the next batches; none if none comes for a while. The first may begin before `offset`.

        Raises `GapError`, and moves behind the gap. Raises another `ClientError`, and stays.
        """
        timeouts = patience(500 * MS)
        while True:
            timeout, trouble = next(timeouts), "the node that has it does not answer"
            if not self._ahead:
                place = await self._locate(self.offset, deadline)
                if self.offset == place.released:
                    self.has_ended = place.ended
                    return []
                trouble = await self._look_ahead(place, timeout, deadline) or trouble
            if self._ahead and (batches := await copies.fetch(self._loop, self._ahead, timeout)):
                del self._ahead[: len(batches)]
                self.offset = batches[-1].head.end
                return batches
            self._ahead = []
            if self._loop.now >= deadline:
                raise NoQuorumDefiniteError(
                    f"partition {self._number}, offset {self.offset}: {trouble}"
                )
            await self._loop.sleep(timeout // 32)

    async def _locate(self, offset: int | None, deadline: int) -> Place:
        while True:
            place = await self._router.locate(self._id, offset, deadline)
            if isinstance(place, Failed):
                raise error_of(place, self._number)
            if self.offset < place.start:
                start, self.offset = self.offset, place.start
                raise TrimmedError(self._number, start, place.start)
            if self.offset <= place.released:
                return place
            if self._loop.now >= deadline:
                raise LogError(f"partition {self._number} ends at offset {place.released}")
            await self._loop.sleep(50 * MS)  # this sequencer may not know yet that it is deposed

    async def _look_ahead(self, place: Place, timeout: int, deadline: int) -> str:
        """Find the next batches. If there are none to read, return why."""
        epoch = place.epoch
        assert epoch is not None, "every released offset is in an epoch"
        span = Describe(self._id, epoch.number, self.offset, epoch.limit(place.released))
        nodes, needed = (
            {*place.members, *self._router.nodes()},
            min(self._copies, len(place.members)),
        )
        stretch, answered = await copies.survey(self._loop, nodes, span, timeout, needed)
        readable = takewhile(lambda x: isinstance(x, Found) and len(x.holders) >= needed, stretch)
        self._ahead = cast("list[Found]", list(readable))
        if self._ahead:
            return ""
        if nodes - answered:
            return f"too few copies can be reached; no answer from {names(nodes - answered)}"
        if isinstance(gap := stretch[0], Gap):
            if gap.start < gap.trimmed_to:
                self.offset = gap.trimmed_to
                raise TrimmedError(self._number, gap.start, self.offset)
            await self._locate(
                None, deadline
            )  # after a restart, only the sequencer knows of a trim
            self.offset = gap.end
            raise DataLossError(self._number, gap.start, gap.end)
        return f"it does not yet have {needed} copies"
