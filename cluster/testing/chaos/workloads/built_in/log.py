"""The workload log."""

from random import Random
from typing import override

from cluster.client.types import ClientError
from cluster.testing.chaos.workloads.base import Exchange, Routine
from cluster.testing.chaos.workloads.requests import Append, CreateLog, Poll, ReadLog
from cluster.testing.chaos.workloads.store import GENERATION, Seen, StoreWorkload


class Records(StoreWorkload):
    """A distributed log with six partitions. Object 0 is the whole log, and 1 a consumer that follows it."""

    model = "log"
    requests = "appends to a distributed log, and a consumer"
    promise = "No record is lost, duplicated or reordered."
    apis = ("raftdeck", "kafka")
    asks_each_node = False
    _is_reading = False

    @override
    def _open(self) -> Exchange:
        yield CreateLog(self.options.prefix.decode().strip("/"), 6)

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Append one record. Through Kafka's API, it has a transaction of its own."""
        key, number = rng.randrange(GENERATION), next(self._numbers)
        f = "commit" if self.options.api == "kafka" else "append"
        process = self._recorder.invoke(f, key, number)
        try:
            self._recorder.ok(process, (yield Append(b"%d" % key, self._value(number))))
        except ClientError as error:
            self._recorder.answered(process, error)
            return False
        return True

    @override
    def pick(self, rng: Random) -> int:
        """Choose the consumer."""
        return 1

    @override
    def read(self, which: int, name: str | None = None) -> Routine[bool]:
        """Read, unless another client is using the consumer. The history needs its records in order."""
        if self._is_reading:
            return False
        self._is_reading = True
        is_answered = yield from super().read(which, name)
        self._is_reading = False
        return is_answered

    @override
    def _look(self, which: int) -> Routine[Seen]:
        return (yield Poll() if which else ReadLog()), None
