"""The users of a distributed log in a simulated world: producers, consumers and an operator.

They run the real `LogWriter` and `Reader`. `cluster.testing.check.log` judges what they saw. Two promises are checked
here, because no client can see them: a released batch has W durable copies, and at the end it has N.
"""

import contextlib
from collections.abc import Callable, Iterable, Set
from typing import Final, Protocol, cast

from msgspec.structs import replace

from cluster.client.dlog import changes
from cluster.client.dlog.errors import TrimmedError
from cluster.client.dlog.reader import Entry, Reader, entries_of
from cluster.client.dlog.router import Router
from cluster.client.dlog.transactions import Transactions
from cluster.client.dlog.writer import BATCH_BYTES, Chunk, LogWriter, Position
from cluster.client.types import NoQuorumError
from cluster.testing.check.log import LogHistory, Write
from cluster.testing.sim.world.node import CLUSTER_ID, NodeWorld, SimNode
from cluster.testing.sim.world.plan import draw_replication
from node.dlog import messages
from node.dlog.catalog import CATALOG_KEY, Catalog, LogSpec
from node.dlog.copysets import with_substitutes
from node.dlog.epochs import PartitionState
from node.dlog.loop import Future, Loop
from node.dlog.messages import Describe, EndEpoch, Failed, Inspect, PartitionReport, Place, Trim
from node.dlog.records import Head, Nodes, Record
from node.dlog.refusals import Problem
from node.dlog.service import Dlog
from node.hardware.machines import Hardware
from node.kv import commands
from node.raft.messages import Message
from node.raft.types import FOREVER, GroupId, NodeId
from node.wire.client import DlogRequest, encode_dlog_request
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_ADDRESS: Final = -1
_LIVE_PRODUCER: Final = 1 << 40
"""No other producer has this id."""
_ROOT: Final = GroupId(0)


class CopiesError(AssertionError):
    """A consumer has got a batch that has fewer than W durable copies."""


class LogWorld(NodeWorld, Protocol):
    """What the users need from the world."""

    nodes: dict[NodeId, SimNode]

    def leader(self, group: GroupId) -> NodeId | None:
        """Return the leader of a group."""

    def members(self) -> list[SimNode]:
        """Return the voters that have their disks."""

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""


class LogUsers:
    """They begin with the world. The ids of the partitions are their numbers."""

    change_ns_max = 2 * SECOND
    """The longest pause of the operator."""

    def __init__(self, world: LogWorld) -> None:
        self._world, self._plan = world, world.plan
        self._stream = stream = Stream(world.plan.seed, "log")
        how = draw_replication(world.plan.seed, world.plan.nodes)
        stores = how.n == world.plan.nodes or stream.chance(700)
        log = LogSpec("log", replication=how, sequencer_stores=stores, compact=stream.chance(200))
        self._log = changes.divided(log, stream.pick((1, 1, 2)), 0)
        self.history = LogHistory(compacted=log.compact)
        self._loop = Loop(self._send)
        self._transactions: Transactions | None = None
        self._hardware = Hardware()
        self._read_pause_ns = 300 * MS
        self._timer_at = FOREVER
        self._healed: Future[None] = Future()
        self._is_calm = False
        """Whether the random faults are over."""
        self._changes_left, self._is_changing = FOREVER, True
        self.awaited: dict[str, str] = {}
        """In the liveness phase: what each user still waits for, in words."""
        self._busy = {"the last reader"}
        self._last_heads: list[Head] = []
        self._seen: dict[tuple[int, int], PartitionState] = {}
        for number in range(1, world.plan.clients + 1):
            self._loop.spawn(self._produce(number))
        self._loop.spawn(self._operate())
        world.heap.at(0, self._run)

    # ---- for the world --------------------------------------------------------------------

    def receive(self, node: int, target: int, frame: object) -> None:
        """Take a reply."""
        number, reply = messages.decode(*cast("list[bytes]", frame))
        assert isinstance(reply, messages.Reply)
        self._loop.receive(node, number, reply)
        self._run()

    def follow(self, hardware: Hardware, allowance_ns: Callable[[int], int]) -> None:
        """Take new hardware, and wait as long as a real client does on it."""
        self._hardware, self._loop.allowance_ns = hardware, allowance_ns

    def node_lost(self, node: int) -> None:
        """Note a broken connection."""
        self._loop.lost(node)
        self._run()

    def drops(self, message: Message) -> bool:
        """Tell whether a message between nodes is lost, so that one group lags."""
        return False

    def calm_down(self) -> None:
        """Begin the liveness phase. The operator pauses, because each change takes a term."""
        self._is_calm, self._changes_left = True, 0

    def has_quorums(self, core: Set[int], members: Nodes) -> bool:
        """Tell whether these nodes alone can seal the open epochs, and write in new ones."""
        log = self._log
        for node in sorted(core & set(members)):
            if not log.placement(0, members, node, core).can_write(core):
                return False
        states: dict[int, list[PartitionState]] = {}
        for (_, partition), state in self._seen.items():
            states.setdefault(partition, []).append(state)
        epochs = (max(each, key=lambda x: x.version).open_epoch for each in states.values())
        return all(epoch.placement.can_seal(core) for epoch in epochs if epoch)

    def request(self, changes: int) -> None:
        """Let the operator make some changes, and then use the log. `awaited` has what is left."""
        self._changes_left = changes
        self.awaited["log"] = "the change of the log"
        self._busy.add("the user of the liveness phase")
        self._loop.spawn(self._use_log())
        self._run()

    def problems(self) -> list[str]:
        """Say why sequencers take no records."""
        return [
            f"node {node.node} partition {number} is {x.phase} on {list(x.nodes)}: {x.problem}"
            for node in self._world.nodes.values()
            if node.up
            for number, x in cast("Dlog", node.multi.service).sequencers.items()
            if x.problem or not x.is_ready
        ]

    def finish(self) -> None:
        """The faults are over: write a last record, and read everything."""
        self._is_calm = True
        self._healed.set(None)
        self._run()

    def missing(self) -> list[str]:
        """Say what must still happen before the world ends."""
        if self._busy:
            return [f"{name} is not done" for name in sorted(self._busy)]
        members = tuple(node.node for node in self._world.members())
        copies = min(self._log.replication.n, len(members))

        def regions(nodes: Iterable[int]) -> int:
            return len(set(map(self._hardware.region, nodes)))

        possible = min(regions(self._log.candidates(members, sequencer)) for sequencer in members)

        def are_enough(holders: set[int]) -> bool:
            """No region may have all copies, if that can be avoided."""
            return len(holders) >= copies and regions(holders) >= min(2, copies, possible)

        def is_repaired(head: Head) -> bool:
            owners = set(with_substitutes(head.copyset, members))
            return self._has_copies(head, lambda x: owners <= x and are_enough(x & set(members)))

        self._last_heads = [head for head in self._last_heads if not is_repaired(head)]
        return [f"{head} is not repaired" for head in self._last_heads[:1]]

    def judged(self) -> LogHistory:
        """Return the history for `check_log`, after the run."""
        return self.history

    def watch(self, node: SimNode) -> None:
        """Note the closed epochs that a node knows after a turn."""
        for partition, known in cast("Dlog", node.multi.service).partitions.items():
            if self._seen.get((node.node, partition)) is not known.state:
                self._seen[node.node, partition] = known.state
                for each in known.state.epochs:
                    if each.end is not None:
                        self.history.closed.add((partition, each.number, each.start, each.end))
                epochs = [(each.number, each.start, each.end) for each in known.state.epochs]
                self._world.note(f"node {node.node} partition {partition}: epochs {epochs}")

    def _run(self) -> None:
        heap = self._world.heap
        self._loop.run(heap.now)
        if heap.now >= self._timer_at or self._loop.next_deadline < self._timer_at:
            self._timer_at = self._loop.next_deadline
            heap.at(self._timer_at, self._run)

    def _send(self, node: int, number: int, request: messages.Request) -> None:
        if self._plan.reports_death and not self._world.nodes[NodeId(node)].up:
            self._loop.receive(node, number, Failed(Problem.UNREACHABLE))
        else:
            wrapped = DlogRequest(number, CLUSTER_ID, messages.encode(number, request))
            self._world.network.send(_ADDRESS, node, encode_dlog_request(wrapped))

    def _router(self) -> Router:
        return Router(
            self._loop, lambda: [n for n, x in self._world.nodes.items() if not x.retired]
        )

    def _has_copies(self, head: Head, are_enough: Callable[[set[int]], bool]) -> bool:
        span = Describe(head.partition, head.epoch, head.offset, head.end)
        disks = ((number, node.records) for number, node in self._world.nodes.items())
        holders = {int(number) for number, disk in disks if disk and disk.describe(span).heads}
        return head.end <= self.history.trimmed.get(head.partition, 0) or are_enough(holders)

    # ---- the users ------------------------------------------------------------------------

    async def _produce(self, number: int) -> None:
        plan, loop = self._plan, self._loop
        self._busy.add(f"producer {number}")
        writer, pending = LogWriter(self._router(), self._log, number), []
        for operation in range(1, plan.operations + 1):
            stream = Stream(plan.seed, "producer", number, operation)
            await loop.sleep(stream.below(plan.pace_ns))
            for _ in range(0 if (number, operation) in plan.skipped else stream.pick((1, 1, 3))):
                pending.append(self._write(writer, stream))
        for each in pending:
            await each
        await self._healed
        await self._insist(writer, self._stream)
        self._busy.remove(f"producer {number}")

    async def _insist(self, writer: LogWriter, stream: Stream) -> Position:
        """Write until a record is acknowledged."""
        while not isinstance(at := (await self._write(writer, stream)).results()[0], Position):
            await self._loop.sleep(100 * MS)
        return at

    async def _use_log(self) -> None:
        loop, stream, how = self._loop, Stream(self._plan.seed, "live"), self._log.replication
        while self._changes_left or self._is_changing:
            await loop.sleep(20 * MS)
        self.awaited["log"] = "an append"
        writer = LogWriter(self._router(), self._log, _LIVE_PRODUCER)
        at = [await self._insist(writer, stream) for _ in range(3)][-1]
        if how.r <= how.w:  # otherwise a read may need a node outside the core
            self.awaited["log"] = "a read of the log"
            reader = Reader(self._router(), self._log, at.partition, at.offset)
            while reader.offset <= at.offset:
                with contextlib.suppress(TrimmedError, NoQuorumError):
                    await reader.read(loop.now + 5 * SECOND)
        del self.awaited["log"]
        self._busy.remove("the user of the liveness phase")

    def _write(self, writer: LogWriter, stream: Stream) -> Future[Chunk]:
        writes: list[Write] = []
        for _ in range(stream.between(1, 3)):
            value = (b"%d" % len(self.history.writes)).ljust(stream.pick(self._plan.value_bytes))
            writes.append(Write(writer.producer, Record(value, b"key %d" % stream.below(6))))
            self.history.writes.append(writes[-1])

        def ended(chunk: Chunk) -> None:
            for write, outcome in zip(writes, chunk.results(), strict=True):
                write.outcome = outcome
                self._world.note(f"record {int(write.record.value or 0)}: {outcome!r}")
            done.set(chunk)

        done: Future[Chunk] = Future()
        sizes = [BATCH_BYTES // 3] * len(writes)  # so several batches are in flight
        deadline = self._loop.now + stream.pick((300 * MS, 5 * SECOND, 5 * SECOND))
        writer.write(Chunk([write.record for write in writes], sizes, deadline, ended))
        return done

    async def _consume(self, number: int, entries: list[Entry], end: int = FOREVER) -> None:
        reader = Reader(self._router(), self._log, number, 0, self._transactions)
        while reader.offset < end and not reader.has_ended:
            start = reader.offset
            try:
                batches = await reader.read(self._loop.now + 5 * SECOND)
            except TrimmedError, NoQuorumError:
                continue
            for batch in batches:
                if not self._has_copies(batch.head, lambda x: len(x) >= self._log.replication.w):
                    raise CopiesError(f"{batch.head} is released with fewer than W copies")
                entries += entries_of(batch, number, start)
                if entries is self.history.final:
                    self._last_heads.append(batch.head)
            await self._loop.sleep(self._stream.below(self._read_pause_ns) if end == FOREVER else 0)

    async def _operate(self) -> None:
        """Create the log, and change it from time to time. At the end, read all of it."""
        loop, router = self._loop, self._router()
        await self._publish(self._log)
        while not self._healed.done:
            self._is_changing = False
            await loop.sleep(self._stream.below(self.change_ns_max))
            if self._changes_left:
                self._changes_left, self._is_changing = self._changes_left - 1, True
                await self._change(router)
        self._changes_left, self._is_changing = 0, False
        while len(self._busy) > 1:
            await loop.sleep(20 * MS)
        loop.cancel(self)
        for number in range(len(self._log.partitions)):
            await self._consume(number, self.history.final, await self._end_of(number))
        self._busy.clear()

    async def _end_of(self, number: int) -> int:
        place = await self._router().locate(number, None, FOREVER)
        assert isinstance(place, Place)
        return place.released

    async def _change(self, router: Router) -> None:
        log, stream, deadline = self._log, self._stream, self._loop.now + SECOND
        order = sorted(log.partitions, key=lambda partition: partition.low)
        numbers = [partition.id for partition in order if not partition.closed]
        number, what = (
            stream.pick(numbers),
            stream.pick(("split", "merge", "nodes", "trim", "seal", "")),
        )
        self._world.note(f"the operator tries: {what or 'nothing'}")
        if what == "split" and len(log.partitions) < 3:
            await self._publish(changes.split(log, number))
        elif what == "merge" and len(numbers) > 1:
            await self._publish(changes.merge(log, *numbers[:2]))
        elif what == "nodes":
            nodes = stream.shuffled(self._plan.node_ids)[
                : log.replication.n + (not log.sequencer_stores)
            ]
            await self._publish(replace(log, nodes=tuple(nodes)))
        elif isinstance(report := await router.ask(Inspect(number), deadline), PartitionReport):
            if what == "seal":
                await router.ask(EndEpoch(number, report.now.term), deadline)
            elif what == "trim":
                offset, trimmed = stream.below(report.now.released + 1), self.history.trimmed
                trimmed[number] = max(offset, trimmed.get(number, 0))
                await router.ask(Trim(number, offset), deadline)

    def _catalog(self) -> Catalog:
        return Catalog((self._log,))

    async def _publish(self, log: LogSpec) -> None:
        """Let the leader of group 0 write the catalog. Start consumers for new partitions."""
        self._log, nodes = log, self._world.nodes
        for number in range(len(self.history.reads), len(log.partitions)):
            self.history.reads.append([])
            self._loop.spawn(self._consume(number, self.history.reads[-1]), self)
        put = commands.put(CATALOG_KEY, self._catalog().encode())
        while True:
            if (leader := self._world.leader(_ROOT)) is not None:
                known = cast("Dlog", nodes[leader].multi.service).partitions.get(0)
                if known is not None and known.log == log:
                    return
                nodes[leader].multi.groups[_ROOT].write_own([put], nodes[leader].clock.now_ns())
            await self._loop.sleep(150 * MS)
