"""The emulated disks and NICs of real nodes, with events on the heap in place of their waits."""

from collections.abc import Callable, Hashable
from itertools import product

from cluster.testing.sim.world.heap import EventHeap
from node.hardware.machines import Hardware
from node.hardware.wires import IDLE
from node.ports import Flow, Unsent
from node.raft.messages import Message
from node.transport.nic import Delivery, EmulatedNic
from node.transport.pacer import flow_of
from node.wire.messages import Bulk
from wal.common.cached_disk import PAGE_BYTES, CachedDisk, Work
from wal.common.devices import Disk
from wal.operations import Operation, Sync, SyncDir, Write, ZeroFill

Then = Callable[[], None]
_FLOOD = "a NIC is saturated, although simulated clients write only kilobytes: some node floods it"


class HeapDisk:
    """What `wal.faults.emulated_disk` is to threads. All logs and snapshots of a node share it."""

    def __init__(self, heap: EventHeap, *, writes_zeros: bool) -> None:
        self._heap, self._writes_zeros = heap, writes_zeros
        self.model = CachedDisk(Disk())
        self.is_on = False
        self.worked_until_ns = 0

    def clock(self) -> int:
        """Return the virtual time."""
        return self._heap.now

    def change(self, disk: Disk) -> None:
        """Become another disk."""
        if disk != self.model.disk:
            self.model.change(self._heap.now, disk)
        self.is_on = bool(disk)

    def after(self, owner: Hashable, operation: Operation | None, then: Then) -> None:
        """Call `then` when the time of an operation on one of `owner`'s files has passed."""
        model, now, work = self.model, self._heap.now, Work()
        match operation:
            case Write(name, offset, _, size):
                work = model.write(now, (owner, name), offset, size)
            case ZeroFill(name, offset, size) if self._writes_zeros:
                work = model.write(now, (owner, name), offset, size)
            case Sync(name):
                work = model.sync(now, (owner, name))
            case SyncDir():
                work = Work.of(PAGE_BYTES)
        self._serve(work, model.disk.sync_ns if isinstance(operation, Sync | SyncDir) else 0, then)

    def _serve(self, work: Work, latency_ns: int, then: Then) -> None:
        if work:
            due_ns = self.model.serve(self._heap.now, work)
            self._heap.at(due_ns, self._serve, work, latency_ns, then)
        else:
            due_ns = self.model.device.keep_busy(self._heap.now, latency_ns)
            self._heap.at(due_ns, then)
        self.worked_until_ns = max(self.worked_until_ns, due_ns)


class HeapCards:
    """The NICs of all nodes, and the distances. Clients have negative addresses, and no NIC."""

    def __init__(self, heap: EventHeap) -> None:
        self._heap, self._hardware = heap, Hardware()
        self._cards: dict[int, EmulatedNic] = {}
        self._under_way: dict[tuple[int, int, Flow], dict[Delivery, int]] = {}
        self._armed: dict[int, int] = {}

    def follow(self, hardware: Hardware) -> None:
        """Take new hardware."""
        self._hardware = hardware
        for node, card in list(self._cards.items()):
            card.follow(hardware)
            self._arm(node)

    def of(self, node: int) -> EmulatedNic:
        """Return a node's NIC."""
        if node not in self._cards:
            self._cards[node] = EmulatedNic(node, lambda: self._heap.now)
            self._cards[node].follow(self._hardware)
        return self._cards[node]

    def carry(self, source: int, target: int, lane: str, size: int, then: Then) -> Delivery:
        """Call `then` when `size` bytes have passed both NICs and the distance. Return what waits in the sender's NIC."""
        if min(source, target) < 0:
            distance_ns = self._hardware.client_one_way_ns(max(source, target))
        else:
            distance_ns = self._hardware.one_way_ns(source, target)

        def receive(took_ns: int, left_ns: int = 0) -> None:
            if target < 0:
                then()
                return
            has_room = self.of(target).receive(
                (source, lane), size, lambda _: then(), distance_ns=left_ns, took_ns=took_ns
            )
            assert has_room, _FLOOD
            self._arm(target)

        if source < 0:
            receive(0, distance_ns)
        else:
            has_room = self.of(source).send((target, lane), size, receive, distance_ns)
            assert has_room, _FLOOD
            self._arm(source)
        return receive

    def carry_message(self, message: Message, size: int, then: Then) -> None:
        """As `carry`, for a whole frame between nodes."""
        source, target = message.sender, message.to
        if not isinstance(message, Bulk):
            self.carry(source, target, "control", size, then)
            return

        def arrive() -> None:
            del under_way[waiting]
            then()

        under_way = self._under_way.setdefault((source, target, flow_of(message)), {})
        waiting = self.carry(source, target, "bulk", size, arrive)
        under_way[waiting] = size

    def unsent(self, node: int) -> Unsent:
        """Return the whole bulk frames that wait in a node's NIC."""
        unsent, queued = Unsent(), {one.content for one in self.of(node).sent.queued()}
        for (_, target, flow), sizes in self._under_way.items():
            for waiting in queued.intersection(sizes):
                unsent.sizes[target, flow] += sizes[waiting]
        return unsent

    def is_crossing(self, node: int, peer: int, flow: Flow) -> bool:
        """Tell whether a flow has a frame under way. Both ends know that, as with `node.transport.metered`."""
        return any(map(self._under_way.get, ((node, peer, flow), (peer, node, flow))))

    def clear(self, node: int) -> None:
        """Lose what waits in any NIC, from or for a process that has ended."""
        self._under_way = {key: x for key, x in self._under_way.items() if node not in key[:2]}
        for wire in (self.of(node).sent, self.of(node).received):
            wire.discard(lambda _: True, self._heap.now)
        for number, card in self._cards.items():
            for wire, lane in product((card.sent, card.received), ("control", "bulk")):
                wire.close((node, lane), self._heap.now)
            self._arm(number)

    def _arm(self, node: int) -> None:
        due_ns = max(self._heap.now, self._cards[node].next_ns)
        if due_ns < self._armed.get(node, IDLE):
            self._armed[node] = due_ns
            self._heap.at(due_ns, self._release, node)

    def _release(self, node: int) -> None:
        if self._armed.get(node) == self._heap.now:
            del self._armed[node]
            self._cards[node].release()
            self._arm(node)
