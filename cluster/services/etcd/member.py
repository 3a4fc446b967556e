"""One node as a member of an etcd cluster: what its gateway may do.

The client of a member talks to its node alone (`Endpoints.via`). The node answers reads and watches itself. It
relays a write to the leader, and acknowledges it when it has applied it. So a gateway behaves like a member of etcd
whose process, disk and links are in the same state.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from grpc import StatusCode

from cluster.client.api import set_timeout
from cluster.client.in_loop import InLoopClient
from cluster.client.paging import read_all
from cluster.client.types import FOLLOWER, LOCAL, ClientError, ModelQuery, ReadMode
from cluster.emulator.status.frames import ClusterFrame
from cluster.services.etcd.forwarding import Forwarder
from cluster.services.etcd.isolation import user_query, user_result, user_write
from cluster.services.etcd.messages import CallError, Fields
from cluster.services.etcd.peers import election_s
from node.kv.model import (
    KeepAlive,
    Read,
    ReadSummary,
    RefusedError,
    Select,
    StoreResult,
    TimeToLive,
    Why,
    Write,
    pack,
    result_of,
    unpack_result,
)
from node.raft.types import NodeId

LEADERLESS_ELECTIONS: Final = 3
"""After so many election timeouts, open streams that require a leader end."""
_RETRY_S: Final = 0.05


class Member:
    """Its methods raise `RefusedError`, `CallError`, `ClientError` and TimeoutError. For one event loop."""

    def __init__(self, node: int, client: InLoopClient, frame: ClusterFrame) -> None:
        self.margin_s: Callable[[], int] = lambda: 0
        """What the present hardware adds to the timeout of a read. The `forwarder` keeps etcd's own timeout."""
        self.node = NodeId(node)
        self.forwarder = Forwarder(self.node, client)
        self.frame = frame
        self.is_learner = False
        """Whether the node is a permanent learner. As in etcd, a new voter that is still catching up is not one."""
        self.revision = 0
        """The highest revision that this gateway has reported."""
        self._client = client
        self._cluster_id = int(frame.cluster_id[:16], 16)
        self._term, self._applied, self._timeout_s = 0, 0, 0.0
        self._leaderless_since_ms: int | None = None
        self._leaderless = asyncio.Event()
        self.see(frame)

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest state of the cluster. Of leaders, only what the node itself has reported counts."""
        self.frame = frame
        self.is_learner = self.node in frame.learners()
        self.forwarder.see(frame)
        timeout_s = self.forwarder.timeout_s + self.margin_s()
        if timeout_s != self._timeout_s:
            self._timeout_s = timeout_s
            set_timeout(self._client, timeout_s)
        state = frame.node(self.node).group()
        if state is not None:
            self._term = state.term
        if state is not None and state.leader:
            self._leaderless_since_ms = None
        elif self._leaderless_since_ms is None:
            self._leaderless_since_ms = frame.unix_ms
        since_ms = self._leaderless_since_ms
        wait_ms = 1000 * LEADERLESS_ELECTIONS * election_s(frame)
        if since_ms is not None and frame.unix_ms - since_ms >= wait_ms:
            self._leaderless.set()
        else:
            self._leaderless.clear()

    async def catch_up(self) -> int:
        """Wait, however long, until the node has applied all that was acknowledged before. Return its revision."""
        while True:
            try:
                return (await self.read(ReadSummary())).revision
            except CallError, ClientError, TimeoutError:
                await asyncio.sleep(_RETRY_S)

    async def until_applied(self, index: int) -> None:
        """Wait until the node has applied the log up to an index, however long that takes."""
        while self._applied < index:
            self._applied = (await self.read(ReadSummary(), LOCAL)).applied
            if self._applied < index:
                await asyncio.sleep(_RETRY_S)

    async def until_leaderless(self) -> None:
        """Wait until the node has known no leader for a while."""
        await self._leaderless.wait()

    @property
    def has_leader(self) -> bool:
        """Whether the node knows a leader now."""
        return self.forwarder.has_leader()

    def header(self, revision: int = 0) -> Fields:
        """Return the header of a response. The id of a member is the number of its node."""
        self.revision = max(self.revision, revision)
        return {
            "cluster_id": self._cluster_id,
            "member_id": self.node,
            "revision": revision,
            "raft_term": self._term,
        }

    async def write(self, request: Write) -> StoreResult:
        """Apply a request, at most once."""
        operation = user_write(request)
        if isinstance(request, (KeepAlive, TimeToLive)):
            outcome = await self.forwarder.ask_leader(operation)
        else:
            outcome = await self.forwarder.propose(operation)
        self.revision = max(self.revision, outcome.revision)
        return result_of(outcome)

    async def ask_about_lease(self, request: KeepAlive | TimeToLive) -> StoreResult:
        """Renew or describe a lease. A missing lease is no error."""
        try:
            return await self.write(request)
        except RefusedError as error:
            if error.why is not Why.LEASE_NOT_FOUND:
                raise
            return StoreResult(self.revision, lease=request.lease, left_s=-1)
        except ClientError, TimeoutError:
            if self.has_leader:
                raise
            raise CallError(StatusCode.UNAVAILABLE, "no leader") from None

    async def as_proposal[T](self, read: Callable[[], Awaitable[T]]) -> T:
        """Run a linearizable read in place of a request that etcd sends through its log."""
        return await self.forwarder.as_proposal(read)

    async def read(self, request: Select | Read, mode: ReadMode = FOLLOWER) -> StoreResult:
        """Read from the node: linearizably, or with `LOCAL` from what it has applied."""
        if mode is FOLLOWER:
            return await self.forwarder.read(self._read(request, mode))
        return await self._read(request, mode)

    async def _read(self, request: Select | Read, mode: ReadMode) -> StoreResult:
        if mode is FOLLOWER and not self.has_leader:
            await asyncio.wait_for(self.forwarder.until_leader(), self._timeout_s)
        return await read_all(request, lambda query: self._ask(query, mode))

    async def _ask(self, query: Read, mode: ReadMode) -> StoreResult:
        subject = ModelQuery(pack(user_query(query)))
        return user_result(unpack_result(await self._client.submit(subject, None, self.node, mode)))
