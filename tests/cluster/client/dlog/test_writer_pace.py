"""How a producer uses its five batches on slow hardware, in virtual time."""

from statistics import median

import pytest

from cluster.client.dlog.router import Router
from cluster.client.dlog.writer import Chunk, LogWriter
from node.dlog.catalog import LogSpec, Partition
from node.dlog.loop import Loop
from node.dlog.messages import Done
from node.dlog.records import Record, unpack_records
from wal.common.quantities import MS, SECOND


class Path:
    """A batch passes two devices in turn, and then a distance."""

    def __init__(self, ns_per_byte=0, trip_ns=0):
        self.ns_per_byte, self.trip_ns = ns_per_byte, trip_ns
        self.loop, self.free, self.times = Loop(self.send), [0, 0], []
        self.stored = []
        router = Router(self.loop, lambda: [1])
        router.sequencers[0] = 1
        self.writer = LogWriter(router, LogSpec("log", (Partition(0, 0, 1),)), 1)

    def send(self, node, number, request):
        at = self.loop.now
        for device, free in enumerate(self.free):
            at = self.free[device] = max(at, free) + self.ns_per_byte * len(request.payload)
        answer = self.loop.sleep(at + self.trip_ns - self.loop.now)
        done = Done(len(self.stored))
        self.stored += unpack_records(request.payload)
        answer.then(lambda _: self.loop.receive(node, number, done))

    def write(self, again=False):
        began = self.loop.now

        def done(_):
            self.times.append(self.loop.now - began)
            if again:
                self.write(again)

        self.writer.write(Chunk([Record(bytes(2000))], [2000], 60 * SECOND, done))

    def run(self, seconds):
        while self.loop.next_deadline < seconds * SECOND:
            self.loop.run(self.loop.next_deadline)


def test_writers_that_begin_together_keep_both_devices_busy():
    path = Path(ns_per_byte=1000)
    for _ in range(64):
        path.write(again=True)
    path.run(6)
    assert len(path.times) > 0.9 * 6 * 500


def test_steady_records_wait_little_for_a_place_among_the_batches_in_flight():
    path = Path(trip_ns=200 * MS)
    for n in range(200):
        path.loop.sleep(n * 10 * MS).then(lambda _: path.write())
    path.run(3)
    assert len(path.times) == 200
    assert median(path.times) < 225 * MS


@pytest.mark.parametrize(("is_divisible", "batches"), [(True, 5), (False, 1)])
def test_only_records_of_separate_calls_are_divided_and_they_keep_their_order(
    is_divisible, batches
):
    path, ended = Path(trip_ns=200 * MS), []
    path.write()
    path.run(1)
    records = [Record(b"%2000d" % n) for n in range(99)]
    path.writer.write(
        Chunk(records, [2000] * 99, 60 * SECOND, ended.append, is_divisible=is_divisible)
    )
    path.run(2)
    (chunk,) = ended
    assert (path.stored[1:], len(chunk.outcomes)) == (records, batches)
    assert [x.offset for x in chunk.results()] == [*range(1, 100)]
