"""Produce with a real sequencer in virtual time."""

from concurrent.futures import Future
from types import SimpleNamespace

from kafka import errors
from kafka.protocol.producer import ProduceRequest
from kafka.record.default_records import DefaultRecordBatchBuilder
from msgspec.structs import replace

from cluster.client.dlog.router import Router
from cluster.client.dlog.transactions import SPARE_BITS
from cluster.client.types import IndefiniteError
from cluster.emulator.status.brokers import BrokerSessions
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.records import Records
from cluster.services.kafka.wire import built
from node.dlog.catalog import LogSpec, Partition
from node.dlog.copysets import NO_REGIONS
from node.dlog.host import Known
from node.dlog.loop import Loop, Signal
from node.dlog.messages import (
    Append,
    Done,
    Failed,
    Follow,
    Heads,
    ListProducers,
    Locate,
    Place,
    ProducerList,
    Seal,
    Store,
)
from node.dlog.records import unpack_records
from node.dlog.refusals import Problem, RefusalError
from node.dlog.sequencer import Sequencer
from wal.common.quantities import MS

OK, COUNT = 0, 2
TIMED_OUT = errors.RequestTimedOutError.errno


class Desk:
    """One partition, with the host of its sequencer, and the session and topics of a gateway."""

    node, members, sessions = 1, (1, 2, 3), BrokerSessions((1, 2))
    regions, round_trip_ns, window_bytes = NO_REGIONS, 0, 0

    def __init__(self, acks):
        """`acks` are the `EarlyAcks` of the broker."""
        self.replicates, self.copies = True, {}
        """`copies` are the requests that the storage nodes have taken, by offset."""
        self.loop = Loop(self._send)
        self.router = Router(self.loop, lambda: [self.node])
        self.known = Known(LogSpec("log", (Partition(0, 0, 1),)), 0)
        self.partitions = {0: self.known}
        self.refusal, self.answers, self.leads, self.has_catalog = None, True, True, True
        self.brokers, self.spec = self, SimpleNamespace(strict=True)
        self.is_fenced_unawares = False
        self.refusals, self.stored, self.start = [], [], 0
        """`refusals` are for the next appends, one each."""
        self.sequencer_node = self.node
        self.keeps_order = True
        """Whether the refusal of an append arrives before the reply to the next `Locate`, as from a real node."""
        self._refusals_under_way, self._refusal_arrived = 0, Signal()
        self.liveness = self.proposals = self
        self.sequencer = Sequencer(self, self.known, 1)
        self.roles_changed, self.watermarks = Signal(), {}
        self.backlogs = Backlogs(self.loop, Leaders(self, self), self, acks)
        self.connect()
        self.run_until(lambda: self.sequencer.is_ready)

    def connect(self):
        self.records = Records(SimpleNamespace(session=self), self, self, self.backlogs)

    def new_term(self):
        self.sequencer.depose()
        self.sequencer = Sequencer(self, self.known, self.sequencer.term + 1)
        self.run_until(lambda: self.sequencer.is_ready)

    def roles(self, _partition):
        return None

    async def confirm(self):
        pass

    def up(self):
        return set(self.members)

    def storing(self, _partition):
        return self.up()

    def graylist(self):
        return set()

    def disconnected(self):
        return set()

    def wall_ms(self):
        return 1

    def has_space(self, _size):
        return True

    def propose(self, _partition, _term, state):
        if self.leads:
            self.known.state = state
        return True

    def log(self, _name, _number):
        if not self.has_catalog:
            raise IndefiniteError("no quorum")
        return self.known.log

    def check_writable(self, _log):
        pass

    def submit(self, work):
        future = Future()

        async def run():
            try:
                future.set_result(await work())
            except Exception as error:
                future.set_exception(error)

        self.loop.spawn(run())
        return future

    def run_until(self, condition):
        deadline = self.loop.now + 60_000 * MS
        while not condition():
            assert self.loop.now < deadline
            self.loop.run(self.loop.next_deadline)

    def _send(self, node, number, request):
        async def serve():
            reply = Done()
            if isinstance(request, Locate):
                if self.keeps_order:
                    await self.loop.until(
                        lambda: not self._refusals_under_way, self._refusal_arrived
                    )
                released = self.sequencer.released
                reply = Place(self.start, released, None, self.members, False, self.sequencer_node)
            elif isinstance(request, Store):
                if not self.replicates:
                    return
                self.copies[request.head.offset] = request
            elif isinstance(request, Seal):
                reply = Heads(
                    [x.head for n, x in sorted(self.copies.items()) if n >= request.start]
                )
            elif isinstance(request, Follow):
                problem = self.refusal if self.sequencer.is_ready else Problem.NOT_READY
                reply = Failed(problem) if problem else self.sequencer.ends()
            elif isinstance(request, ListProducers):
                reply = ProducerList(*self.sequencer.producers())
            elif isinstance(request, Append):
                try:
                    if refusal := self.refusals.pop(0) if self.refusals else self.refusal:
                        raise RefusalError(refusal)
                    reply = await self.sequencer.append(request)
                    self.stored.append(unpack_records(request.payload)[0].value)
                except RefusalError as error:
                    reply = Failed(error.problem)
                is_refused = isinstance(reply, Failed)
                self._refusals_under_way += is_refused
                await self.loop.sleep(10 * MS)
                self._refusals_under_way -= is_refused
                self._refusal_arrived.fire()
                if not self.answers:
                    return
            self.loop.receive(node, number, reply)

        self.loop.spawn(serve())

    def begin(self, records, error_code=0, version=8, **fields):
        topics = [{"name": "log", "partition_data": [{"index": 0, "records": records}]}]
        request = built(
            ProduceRequest, {"acks": -1, "timeout_ms": 3_000, "topic_data": topics} | fields
        )
        request.API_VERSION = version
        return self.records.begin(request, error_code)

    def end(self, future):
        self.run_until(future.done)
        return {"error_code": OK} | future.result()["responses"][0]["partition_responses"][0]

    def send(self, records, **fields):
        return self.end(self.begin(records, **fields))

    def produce(self, number, epoch=0, error_code=0):
        """Send the batch with this number, and return its error code."""
        return self.send(numbered(number, epoch), error_code=error_code)["error_code"]

    def in_flight(self, batches, **fields):
        """Send all batches at once, and return their error codes."""
        futures = [self.begin(batch, **fields) for batch in batches]
        return [self.end(future)["error_code"] for future in futures]

    def configure(self, **changes):
        self.known.log = replace(self.known.log, **changes)


def numbered(number, epoch=0):
    builder = DefaultRecordBatchBuilder(
        2, 0, False, 1 << SPARE_BITS, epoch, number * COUNT, 1 << 20
    )
    for offset in range(COUNT):
        builder.append(offset, 1, None, b"%d" % number, [])
    return bytes(builder.build())
