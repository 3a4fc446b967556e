"""The users of transactions in a simulated world: on a log, and with Percolator on the map.

They run the real coordinators. A client may die at any moment. What it has sent still arrives, and its writer
goes on as a zombie.
"""

import contextlib
import io
from collections.abc import Coroutine
from itertools import count
from typing import Any, Final, override

from cluster.client.dlog.map import Map
from cluster.client.dlog.percolator.timestamps import SOURCES, Timestamps
from cluster.client.dlog.percolator.transaction import Transaction
from cluster.client.dlog.transactions import Holder, Transactions
from cluster.client.dlog.writer import LogWriter, Position
from cluster.client.types import ClientError, DefiniteError
from cluster.testing.check.history import Status
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.sim.world.dlog import LogWorld
from cluster.testing.sim.world.map import MapUsers
from node.dlog.loop import Future
from node.dlog.messages import Place
from node.raft.types import FOREVER
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_DEATH_PERMILLE: Final = 200
_LINGER_NS: Final = 100 * MS
_LISTS: Final = 3
_SKEW_MS: Final = 30


class TransactionUsers(MapUsers):
    """`history` has the records of the log, and `lists` the history of Percolator."""

    def __init__(self, world: LogWorld) -> None:
        super().__init__(world)
        self.history.has_markers = True
        self.lists = io.StringIO()
        linger_ns = self._plan.seed % 2 * _LINGER_NS  # as a Kafka gateway, or as our own client
        self._transactions = Transactions(
            self._router(), self._client.map_for(self._loop), 2 * SECOND, linger_ns=linger_ns
        )
        self._recorder = HistoryRecorder(self.lists, lambda: world.heap.now, "list-append")
        self._numbers = count(1)
        self._users = [f"producer {number}" for number in range(1, self._plan.clients + 1)]
        source = self._stream.pick([each for each in SOURCES if each != "snowflake"])
        for number in range(3):
            shared = self._client.map_for(self._loop).ahead(number * _SKEW_MS // 2)
            self._busy.add(f"percolator {number}")
            self._users.append(f"percolator {number}")
            self._loop.spawn(
                self._use_lists(number, shared, Timestamps(shared, source, number, _SKEW_MS))
            )

    @override
    def request(self, changes: int) -> None:
        """Also await a transaction of each kind. Their users then pause until everything heals."""
        self.awaited |= {name: f"a transaction of {name}" for name in self._users}
        super().request(changes)

    async def _rest_if_awaited(self, name: str) -> None:
        if self.awaited.pop(name, None):
            await self._healed

    async def _survives(self, work: Coroutine[Any, Any, object], stream: Stream) -> bool:
        """Run the work of a client that may die in the middle. Tell whether it has ended without an error."""
        ended: Future[bool] = Future()

        async def run() -> None:
            with contextlib.suppress(ClientError):
                await work
                ended.set(True)
            ended.set(False)

        self._loop.spawn(run(), ended)
        if not self._is_calm and stream.chance(_DEATH_PERMILLE):
            self._loop.sleep(1 + stream.below(stream.pick((5, 30, 300)) * MS)).then(
                lambda _: ended.set(False)
            )
        has_succeeded = await ended
        self._loop.cancel(ended)
        return has_succeeded

    # ---- the log --------------------------------------------------------------------------

    @override
    async def _produce(self, number: int) -> None:
        self._busy.add(f"producer {number}")
        writers: list[LogWriter] = []
        for operation in count(1):
            stream = Stream(self._plan.seed, "producer", number, operation)
            await self._loop.sleep(stream.below(self._plan.pace_ns))
            if (number, operation) in self._plan.skipped:
                continue
            is_last = self._healed.done
            if not await self._survives(self._transact(number, writers, stream), stream):
                writers.clear()
            elif is_last:
                break
            else:
                await self._rest_if_awaited(f"producer {number}")
        self._busy.remove(f"producer {number}")

    async def _transact(self, number: int, writers: list[LogWriter], stream: Stream) -> None:
        """Run one transaction. `writers` is empty if the producer must start first."""
        transactions = self._transactions
        assert transactions is not None
        if not writers:
            expire_ms = 10_000 if self._is_calm else stream.pick((200, 1_000))
            producer, epoch = await transactions.start(f"producer {number}", expire_ms)
            writers.append(LogWriter(self._router(), self._log, producer))
            writers[0].epoch = epoch
        writer, writes = writers[0], []
        holder = Holder(writer.producer, writer.epoch)
        writer.transaction, writer.used = await transactions.extend(holder), set()
        chunks = []
        for _ in range(stream.between(1, 3)):
            before = len(self.history.writes)
            chunks.append(self._write(writer, stream))
            for write in self.history.writes[before:]:
                write.transaction, write.fate = (number, writer.transaction), Status.FAIL
                writes.append(write)
            await self._loop.sleep(stream.below(20 * MS))
        results = [each for chunk in chunks for each in (await chunk).results()]
        if stream.chance(200) or not all(isinstance(each, Position) for each in results):
            await transactions.end(holder, "abort", writer.used)
            raise DefiniteError("the producer starts again")
        for write in writes:
            write.fate = Status.INFO
        fate = Status.OK
        try:
            await transactions.end(holder, "commit", writer.used)
        except ClientError as error:
            fate = Status.FAIL if isinstance(error, DefiniteError) else Status.INFO
        for write in writes:
            write.fate = fate
        if fate is not Status.OK:
            raise DefiniteError("the producer starts again")

    @override
    async def _end_of(self, number: int) -> int:
        """End the abandoned transactions first. Else the successors of a partition would never open."""
        assert self._transactions is not None
        while True:
            place = await self._router().locate(number, None, FOREVER)
            assert isinstance(place, Place)
            if place.oldest is None:
                return place.released
            with contextlib.suppress(ClientError):
                await self._transactions.settle(number, place.oldest)
            await self._loop.sleep(50 * MS)

    # ---- Percolator -----------------------------------------------------------------------

    async def _use_lists(self, number: int, shared: Map, timestamps: Timestamps) -> None:
        for operation in count(1):
            stream = Stream(self._plan.seed, "lists", number, operation)
            await self._loop.sleep(stream.below(self._plan.pace_ns // stream.pick((1, 20))))
            is_last = self._healed.done
            transaction = Transaction(
                shared, timestamps, next(self._numbers), stream.pick((10, 300))
            )
            keys = stream.shuffled(range(_LISTS))[: 0 if is_last else stream.below(3)]
            appends = {key: next(self._numbers) for key in keys}
            if await self._survives(append_to_lists(transaction, self._recorder, appends), stream):
                if is_last:
                    break
                await self._rest_if_awaited(f"percolator {number}")
        self._busy.remove(f"percolator {number}")


async def append_to_lists(
    transaction: Transaction, recorder: HistoryRecorder, appends: dict[int, int]
) -> None:
    """Read all lists, and append a number to some of them. Record that. Raises `ClientError`."""
    changes = tuple(("append", key, value) for key, value in appends.items())
    process = recorder.invoke("txn", 0, (*(("r", key, None) for key in range(_LISTS)), *changes))
    try:
        await transaction.begin()
        lists = [await transaction.get(b"%d" % key) or b"" for key in range(_LISTS)]
        for key, value in appends.items():
            transaction.put(b"%d" % key, lists[key] + b" %d" % value)
        await transaction.commit()
    except ClientError as error:
        recorder.answered(process, error)
        raise
    reads = (("r", key, tuple(map(int, text.split()))) for key, text in enumerate(lists))
    recorder.ok(process, (*reads, *changes))
