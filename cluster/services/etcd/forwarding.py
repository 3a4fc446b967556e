"""How a member reaches its leader: as etcd does, which hides no failover from its clients.

etcd's member (etcdserver/v3_server.go) has three ways, and each has its own errors:

- A write goes once to the leader that the member knows. If it is lost there, nobody tells the member, so the client
  waits for the whole timeout, although a new leader may have been elected long before.
- A linearizable read fails as soon as there is a new leader.
- A renewal of a lease, or a question about one, is repeated while the leader refuses the connection. But it waits
  for a leader that is only silent.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from grpc import StatusCode

from cluster.client.api import SLOW_TIMEOUT_S, TIMEOUT_S
from cluster.client.in_loop import InLoopClient
from cluster.client.types import ClientError, DefiniteError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.peers import Peers, election_s
from node.kv.commands import Operation
from node.kv.outcomes import Outcome
from node.raft.types import NO_NODE, NodeId
from node.wire.client import Status

_RETRY_S: Final = 0.05
_LEADER_GONE: Final = (Status.UNREACHABLE, Status.NOT_LEADER, Status.LEAD_LOST)


class Forwarder:
    """Its methods raise `CallError`, `ClientError` and TimeoutError. For one event loop."""

    def __init__(self, node: NodeId, client: InLoopClient) -> None:
        self.peers = Peers(node)
        self.timeout_s = 0.0
        """etcd's request timeout. Like `_election_s`, it follows the timers in the frames."""
        self._node, self._client, self._election_s = node, client, 0.0
        self._now = asyncio.get_running_loop().time
        self._has_leader = asyncio.Event()
        self._term, self._leader = 0, NO_NODE
        """The last leader that the node has known."""

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest state of the cluster."""
        knobs = frame.knobs or Knobs()
        self._election_s = election_s(frame)
        self.timeout_s = (SLOW_TIMEOUT_S if knobs.slow else TIMEOUT_S) + 2 * self._election_s
        self.peers.see(frame, self._now())
        state = frame.node(self._node).group()
        if state is None or state.term < self._term:
            return
        if state.leader:
            self._follow(state.term, NodeId(state.leader))
        else:
            self._has_leader.clear()

    def has_leader(self) -> bool:
        """Tell whether the node knows a leader. Its replies may tell of a new one before a frame does."""
        self._newest_term()
        return self._has_leader.is_set()

    async def until_leader(self) -> None:
        """Wait until the node knows a leader."""
        await self._has_leader.wait()

    async def propose(self, operation: Operation) -> Outcome:
        """Send a write to one leader."""
        began = self._now()
        deadline = began + self.timeout_s
        await self._require_leader(deadline)
        term, sent = self._term, self._now()
        while isinstance(answer := await self._send(operation, deadline), ClientError):
            # A leader that has just handed over passes the write on to its successor.
            is_passed_on = isinstance(answer, DefiniteError) and answer.status is Status.NOT_LEADER
            is_passed_on = is_passed_on and self._now() < sent + self._election_s
            await asyncio.sleep(_RETRY_S if is_passed_on else deadline - self._now())
            if not (is_passed_on and await self._finds_leader(deadline)):
                raise CallError(StatusCode.UNAVAILABLE, self._timeout_text(term, began))
        return answer

    async def as_proposal[T](self, read: Callable[[], Awaitable[T]]) -> T:
        """Return the result of a linearizable read, or fail as a write would."""
        began = self._now()
        deadline = began + self.timeout_s
        await self._require_leader(deadline)
        term = self._term
        with contextlib.suppress(CallError, ClientError, TimeoutError):
            async with asyncio.timeout_at(deadline):
                return await read()
        await asyncio.sleep(deadline - self._now())
        raise CallError(StatusCode.UNAVAILABLE, self._timeout_text(term, began))

    async def ask_leader(self, operation: Operation) -> Outcome:
        """Send a request about a lease, which may be applied twice, until a leader answers."""
        deadline = self._now() + self.timeout_s
        while self._now() < deadline and await self._finds_leader(deadline):
            if not isinstance(answer := await self._send(operation, deadline), ClientError):
                return answer
            await asyncio.sleep(_RETRY_S)
        raise TimeoutError

    async def read[T](self, reading: Awaitable[T]) -> T:
        """Return the result of a linearizable read, unless it has needed a new leader."""
        term, result = self._newest_term(), await reading
        if self._newest_term() != term:
            raise CallError(StatusCode.UNAVAILABLE, "leader changed")
        return result

    def _newest_term(self) -> int:
        """Follow the leader that the node's last reply names, if it is new. Return the term of the last leader."""
        origin = self._client.last_origin(self._node)
        if origin is not None and origin.leader and origin.term > self._term:
            self._follow(origin.term, origin.leader)
        return self._term

    def _follow(self, term: int, leader: NodeId) -> None:
        self._term, self._leader = term, leader
        self._has_leader.set()

    async def _require_leader(self, deadline: float) -> None:
        if not await self._finds_leader(deadline):  # etcd passes this error of Go on to gRPC
            raise CallError(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded", prefix="")

    async def _finds_leader(self, deadline: float) -> bool:
        if self.has_leader():
            return True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                return await self._has_leader.wait()
        return False

    async def _send(self, operation: Operation, deadline: float) -> Outcome | ClientError:
        """Return the error if the leader is gone or silent, and raise every other one."""
        try:
            left_s = max(_RETRY_S, deadline - self._now())
            outcome: Outcome = await self._client.submit(operation, left_s, self._leader)
        except ClientError as error:
            if error.timed_out or error.status in _LEADER_GONE:
                return error
            raise
        return outcome

    def _timeout_text(self, term: int, began: float) -> str:
        has_leader = self.has_leader()
        if self._term != term:
            return "request timed out, possibly due to previous leader failure"
        if has_leader and not self.peers.has_reached(self._leader, began):
            return "request timed out, possibly due to connection lost"
        return "request timed out"
