"""The watches of a port, over a real state machine and its parked reads. No time passes."""

import asyncio
import struct
from itertools import count

from aetcd.rpc import rpc_pb2 as pb

from cluster.client.paging import read_all
from cluster.client.types import LOCAL
from cluster.services.etcd import watches
from cluster.services.etcd.watches import Stream, Watches
from node.kv import commands
from node.kv.machine import KeyValueMachine
from node.kv.model import Compact, pack, unpack_result
from node.raft.types import BatchMeta
from node.runtime.long_polls import LongPolls
from node.wire.client import ReadRequest


class Port:
    """A member whose node is in this process, and one stream."""

    def __init__(self):
        self.machine, self.waits, self.index = KeyValueMachine(), LongPolls(), 0
        self.asked, self.answers, self.numbers = [], {}, count(1)
        self.machine.state.history.bytes_max = 1 << 20
        self.apply(commands.encode_open_session())
        self.watches = Watches(self)
        self.stream = Stream(self, self.watches)
        self.watches.streams.add(self.stream)

    def apply(self, entry):
        self.index += 1
        body = struct.pack("<I", len(entry)) + entry
        self.machine.apply(BatchMeta(1, self.index, 1, len(body)), 0, body)
        self.waits.notice(self.machine.state)
        self.answer()

    def put(self, key):
        self.do(commands.put(key, b""))

    def do(self, operation):
        self.apply(commands.encode(operation, 1, self.index, self.index))

    def answer(self):
        while self.waits.ended:
            request = self.waits.ended.popleft()
            self.answers[request.request_id].set_result(self.machine.query(*request.queries)[0])

    def header(self, revision):
        return {"revision": revision}

    async def read(self, request, mode):
        assert mode is LOCAL, "etcd needs no quorum for a watch"
        return await read_all(request, self.ask)

    async def ask(self, query):
        self.asked.append(query)
        request = ReadRequest(next(self.numbers), b"", 0, 1, ([3, pack(query)],))
        answer = self.answers[request.request_id] = asyncio.Future()
        if not self.waits.park(request, self.machine.state):
            self.waits.ended.append(request)
        asyncio.get_running_loop().call_soon(self.answer)
        return unpack_result(await answer)

    async def create(self, key, **fields):
        await self.stream.take(pb.WatchRequest(create_request={"key": key, **fields}))

    async def progress(self):
        await self.stream.take(pb.WatchRequest(progress_request={}))

    async def responses(self):
        found = []
        for _ in range(40):
            await asyncio.sleep(0)
            while not self.stream._queue.empty():
                found.append(await self.stream.next_response())
        return found

    async def told(self):
        """Return (watch, revision, revisions of the events) of the responses, when all is quiet."""
        return [
            (x.watch_id, x.header.revision, [event.kv.mod_revision for event in x.events])
            for x in await self.responses()
            if not x.created
        ]


def on_a_port(story):
    async def run():
        port = Port()
        port.put(b"first")
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(port.watches.run())
            await story(port)
            running.cancel()

    return lambda: asyncio.run(run())


@on_a_port
async def test_idle_watches_share_one_parked_read_that_other_keys_do_not_end(port):
    for number in range(200):
        await port.create(b"w/%03d" % number)
    await port.told()
    port.asked.clear()
    port.put(b"elsewhere")
    assert (await port.told(), port.asked, len(port.waits.parked)) == ([], [], 1)
    port.put(b"w/007")
    assert await port.told() == [(7, 3, [3])]
    assert len(port.asked) == 1


@on_a_port
async def test_a_new_watch_gets_exactly_its_events_while_a_read_is_parked(port):
    await port.create(b"a")
    await port.told()
    port.put(b"z")
    await port.create(b"z", start_revision=2)
    await port.create(b"a", start_revision=4)
    assert await port.told() == [(1, 2, [2])]
    port.put(b"a")
    port.put(b"a")
    told = await port.told()
    assert [[n for watch, _, x in told if watch == w for n in x] for w in (0, 2)] == [[3, 4], [4]]


@on_a_port
async def test_progress_follows_other_keys_and_comes_after_the_events_of_every_watch(port):
    await port.create(b"quiet")
    await port.told()
    port.put(b"other")
    await port.progress()
    assert await port.told() == [(-1, 2, [])]
    await port.create(b"first", start_revision=1)
    await port.progress()  # dropped, because a watch is behind
    assert await port.told() == [(1, 2, [1])]
    await port.progress()
    assert await port.told() == [(-1, 2, [])]


@on_a_port
async def test_no_progress_is_told_below_the_start_of_a_watch(port):
    await port.create(b"later", start_revision=2, progress_notify=True)
    port.watches.open()[0].told_s -= watches.PROGRESS_S
    await port.progress()
    assert await port.told() == []


@on_a_port
async def test_a_stream_without_room_gets_no_progress_before_its_events(port):
    await port.create(b"k")
    await port.told()
    port.put(b"k")
    port.stream._progress_from = 2
    port.stream.has_room.clear()
    assert await port.told() == []
    port.stream._send(0, 0, created=True)  # the client reads what has filled the queue
    assert await port.told() == [(0, 2, [2]), (-1, 2, [])]


@on_a_port
async def test_the_event_at_a_compaction_has_no_previous_value(port):
    port.put(b"first")
    port.put(b"first")
    port.do(commands.request(Compact(2)))
    await port.create(b"first", start_revision=2, prev_kv=True)
    _, response = await port.responses()
    assert [event.HasField("prev_kv") for event in response.events] == [False, True]


@on_a_port
async def test_cancelling_a_compacted_watch_is_confirmed_once(port):
    port.put(b"first")
    port.do(commands.request(Compact(2)))
    await port.create(b"first", start_revision=1)
    for _ in range(2):
        await port.stream.take(pb.WatchRequest(cancel_request={}))
    assert [x.compact_revision for x in await port.responses() if x.canceled] == [2, 0]


@on_a_port
async def test_a_watch_gets_its_backlog_by_thousands_and_then_each_revision_alone(port):
    for _ in range(1_001):
        port.put(b"first")
    await port.create(b"first", start_revision=1)
    assert await port.told() == [(0, 1_002, [*range(1, 1_001)]), (0, 1_002, [1_001, 1_002])]
    for _ in range(3):
        port.put(b"first")
    assert await port.told() == [(0, n, [n]) for n in (1_003, 1_004, 1_005)]


@on_a_port
async def test_a_large_backlog_is_split_only_on_request(port):
    port.machine.state.history.bytes_max = 64 << 20
    for number in range(7):
        port.do(commands.put(b"k%d" % number, bytes(10**6)))
    for fragment, parts in ((False, [(7, False)]), (True, [*[(2, True)] * 3, (1, False)])):
        await port.create(b"k", range_end=b"l", start_revision=1, fragment=fragment)
        assert [(len(x.events), x.fragment) for x in await port.responses() if x.events] == parts


@on_a_port
async def test_a_compaction_ends_a_watch_that_is_behind_at_once(port):
    port.put(b"first")
    await port.create(b"first", start_revision=1)
    port.do(commands.request(Compact(2)))
    assert [x.compact_revision for x in await port.responses()] == [0, 2]


@on_a_port
async def test_progress_is_rare_and_needs_synced_watches(port):
    await port.progress()
    assert await port.told() == []
    await port.create(b"first", progress_notify=True)
    for quiet_s, notes in ((500, []), (100, [(0, 1, [])])):
        port.watches.open()[0].told_s -= quiet_s
        port.watches.hurry()
        assert await port.told() == notes
    await port.progress()
    assert await port.told() == [(-1, 1, [])]
