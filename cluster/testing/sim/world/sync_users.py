"""The users of a log whose cluster switches syncs off and on: those of `LogUsers`, and a consumer group.

A record that `Exposure` excuses may be gone, and its offset may be used again, but only if no consumer has read it.
All other promises of the log hold as with syncs, and the group must get every record.
"""

import contextlib
from dataclasses import replace
from typing import Final, Protocol, override

from cluster.client.dlog.errors import BehindEndError, DataLossError, TrimmedError
from cluster.client.dlog.groups import Groups, Offset, Progress
from cluster.client.dlog.reader import Entry, Reader, entries_of
from cluster.client.dlog.writer import Chunk, LogWriter, Position
from cluster.client.types import ClientError
from cluster.testing.check.log import LogHistory, Write
from cluster.testing.sim.checks.exposure import Exposure
from cluster.testing.sim.world.dlog import LogWorld
from cluster.testing.sim.world.map import MapUsers
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future
from node.raft.types import FOREVER
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_GROUP: Final = "group"
_PAUSES_NS: Final = (100 * MS, SECOND, 4 * SECOND)
"""A reader makes the nodes sync. So in most seeds the readers are slow, and leave records unsynced."""


class GroupError(AssertionError):
    """A consumer group stands beyond the end of its log, or has skipped a record."""


class ExposedWorld(LogWorld, Protocol):
    """What these users need from the world."""

    exposure: Exposure


class SyncUsers(MapUsers):
    """`judged` gives the history without what the losses excuse."""

    def __init__(self, world: ExposedWorld) -> None:
        super().__init__(world)
        self._exposure = world.exposure
        self._groups = Groups(self._client.map_for(self._loop))
        stream = Stream(world.plan.seed, "pauses")
        self._read_pause_ns, self._group_pause_ns = (stream.pick(_PAUSES_NS) for _ in range(2))
        self._times: dict[bytes | None, tuple[int, int]] = {}
        """By value: when a record was sent, and when it was answered."""
        self._processed: set[bytes | None] = set()
        """The values that the group has got."""
        self._is_done: list[bool] = []
        """For each partition: whether the group has read it to the end."""

    # ---- for the world --------------------------------------------------------------------

    @override
    def missing(self) -> list[str]:
        """In the end, the group has read everything too."""
        return super().missing() or ([] if all(self._is_done) else ["the group is not done"])

    @override
    def judged(self) -> LogHistory:
        """Return the history for `check_log`, in which the excused losses have no answer. Raises `GroupError`."""
        for entry in filter(self._is_owed, self.history.final):
            if entry.value not in self._processed:
                raise GroupError(
                    f"the group never got offset {entry.offset} of partition {entry.partition}"
                )
        final = {(Position(x.partition, x.offset), x.value) for x in self.history.final}

        def doubted(write: Write) -> Write:
            place, value = write.outcome, write.record.value
            is_gone = isinstance(place, Position) and (place, value) not in final
            is_excused = is_gone and self._exposure.excuses(*self._times[value])
            return replace(write, outcome=None) if is_excused else write

        return replace(self.history, writes=list(map(doubted, self.history.writes)))

    def _is_owed(self, entry: Entry) -> bool:
        """Tell whether the group had to get a record. Compaction and trims may have been faster."""
        is_replaced = self.history.compacted and any(
            (x.partition, x.key) == (entry.partition, entry.key) and x.offset > entry.offset
            for x in self.history.final
        )
        return not is_replaced and entry.offset >= self.history.trimmed.get(entry.partition, 0)

    # ---- the users ------------------------------------------------------------------------

    @override
    def _write(self, writer: LogWriter, stream: Stream) -> Future[Chunk]:
        first, sent_at = len(self.history.writes), self._loop.now
        done = super()._write(writer, stream)
        values = [write.record.value for write in self.history.writes[first:]]
        done.then(lambda _: self._times.update(dict.fromkeys(values, (sent_at, self._loop.now))))
        return done

    @override
    async def _publish(self, log: LogSpec) -> None:
        """Also let the group read the new partitions."""
        for number in range(len(self._is_done), len(log.partitions)):
            self._is_done.append(False)
            self._loop.spawn(self._process(number))
        await super()._publish(log)

    async def _process(self, number: int) -> None:
        """Be the members of the group that read one partition, one after the other."""
        stream = Stream(self._plan.seed, "group", number)
        while not self._is_done[number]:
            await self._loop.sleep(
                stream.below(100 * MS if self._healed.done else self._group_pause_ns)
            )
            with contextlib.suppress(ClientError):
                await self._be_member(number)

    async def _be_member(self, number: int) -> None:
        """Read once from the committed offset, and commit what was read."""
        start = (await self._groups.offsets(_GROUP)).get(number, Offset(0)).offset
        ends = (x.offset + 1 for x in self.history.final if x.partition == number)
        if start >= (FOREVER if self._busy else max(ends, default=0)):
            self._is_done[number] = True
            return
        reader = Reader(self._router(), self._log, number, start)
        try:
            with contextlib.suppress(TrimmedError):
                for batch in await reader.read(self._loop.now + 5 * SECOND):
                    self._processed.update(x.value for x in entries_of(batch, number, start))
        except (BehindEndError, DataLossError) as error:
            raise GroupError(f"the group is at offset {start}, but {error}") from None
        if reader.offset > start:
            await self._groups.commit(Progress(_GROUP, None, {number: Offset(reader.offset)}))
