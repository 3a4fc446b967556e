"""A world that keeps the record of its messages. It draws no random number, so a seed runs as without it.

Each node has one message trace for all its lives, which is emptied at once. So a simulated record has no gaps. A message
counts as having left when it reaches its receiver's socket, because only then is its fate certain.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, override

from cluster.emulator.status.message_log import MessageLog
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.world import World
from node.raft.messages import Message
from node.raft.types import NodeId
from node.tracing.messages import MessageTrace, Report, State


class NotingWorld(World):
    """A world with a `MessageLog`."""

    def __init__(self, plan: Plan, *, watched: bool = True, **options: Any) -> None:
        """Without `watched`, only rare messages are noted. `options` are those of `World`."""
        self.messages = MessageLog()
        self._watched = watched
        self._rings: defaultdict[int, MessageTrace] = defaultdict(self._new_ring)
        self._under_way: dict[int, tuple[object, Message, list[int]]] = {}
        """By the identity of a frame: the frame, its message, and the numbers of its copies."""
        super().__init__(plan, **options)
        self.network.on_fault = self.frame_hit

    def _new_ring(self) -> MessageTrace:
        message_trace = MessageTrace(lambda: self.heap.now)
        message_trace.watch_always(always=self._watched)
        return message_trace

    @override
    def message_trace(self, node: NodeId) -> MessageTrace:
        """See `NodeWorld`."""
        return self._rings[node]

    @override
    def stopped(self, node: SimNode) -> None:
        """See `NodeWorld`."""
        super().stopped(node)
        self.messages.lose(node.node, self.heap.now // 1000, f"n{node.node} ended")

    @override
    def holds(self, message: Message, frame: object) -> bool:
        """See `NodeWorld`."""
        is_held = super().holds(message, frame)
        state: State = "waiting"
        why = ""
        if is_held:
            state, why = "held", "a fault holds it back"
        elif self.network.is_slow(message.sender, message.to):
            state, why = "delayed", "the link is slow"
        if number := self._rings[message.sender].sent(message, state, why=why):
            self._under_way[id(frame)] = frame, message, [number]
            if frame is self._stragglers.copied:
                self.frame_hit(frame, "")
        return is_held

    def frame_hit(self, frame: object, why: str) -> None:
        """Note that the network dropped a frame for this reason, or with an empty one, duplicated it."""
        if id(frame) not in self._under_way:
            return
        _, message, numbers = self._under_way[id(frame)]
        if why:
            self._settle(frame, "dropped", why)
        else:
            numbers.append(self._rings[message.sender].sent(message, "waiting", duplicate=True))

    @override
    def _deliver(self, source: int, target: int, frame: object) -> None:
        if id(frame) in self._under_way and self.nodes[NodeId(target)].up:
            self._settle(frame, "left", "")
        elif id(frame) in self._under_way:
            self._settle(frame, "lost", f"n{target} is down")
        super()._deliver(source, target, frame)

    def _settle(self, frame: object, state: State, why: str) -> None:
        _, message, numbers = self._under_way[id(frame)]
        self._rings[message.sender].update(numbers.pop(0), state, why)
        if not numbers:
            del self._under_way[id(frame)]
        self._report(message.sender)

    @override
    def turned(self, node: SimNode, messages: Sequence[Message], requests: int) -> None:
        """See `NodeWorld`."""
        now_us = self.heap.now // 1000
        self._rings[node.node].received(messages)
        self._report(node.node)
        self.messages.reported_us.update((message.sender, now_us) for message in messages)
        self.messages.match(now_us)
        self.messages.lose(node.node, now_us, "its sender has restarted since")
        super().turned(node, messages, requests)

    def _report(self, node: int) -> None:
        self.messages.take(node, Report(0, self.heap.now, self._rings[node].take_all()))
