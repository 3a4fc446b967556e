"""One node as a member of an etcd cluster: what a port of the gateway may do.

Reads and watches are answered by the node itself. Writes go to the leader, but only while the node knows
one. So the port of a node that is frozen or cut off behaves like such a member of etcd.
"""

from __future__ import annotations

import asyncio
from typing import Final

from cluster.client.api import TIMEOUT_S, AsyncClient
from cluster.client.paging import read_all
from cluster.client.types import FOLLOWER, LOCAL, ModelQuery, ReadMode
from cluster.gateways.etcd.messages import Fields
from cluster.view.frames import ClusterFrame, ProcessState
from node.kv import commands
from node.kv.model import Read, Result, Select, Write, pack, result_of, unpack_result
from node.raft.types import NodeId

LEADERLESS_MS: Final = 3_000
"""After this time, clients that require a leader are sent away. etcd waits for 3 election timeouts of 1 s."""


class Member:
    """Its methods raise `RefusedError`, `ClientError` and TimeoutError. For one event loop."""

    def __init__(self, node: int, client: AsyncClient, frame: ClusterFrame) -> None:
        self.node = NodeId(node)
        self.frame = frame
        self.revision = 0
        """The highest revision that this port has reported. While there is a leader, no later answer is older."""
        self.wrote = asyncio.Event()
        """Wakes the watches of this port."""
        self._client = client
        self._cluster_id = int(frame.cluster_id[:16], 16)
        self._term = 0
        self._has_leader = asyncio.Event()
        self._had_leader_ms = frame.unix_ms

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest state of the cluster."""
        self.frame, part = frame, frame.node(self.node)
        state = part.group()
        self._term = state.term if state else self._term
        if state and state.leader and part.process.state is ProcessState.RUNNING:
            self._has_leader.set()
            self._had_leader_ms = frame.unix_ms
        else:
            self._has_leader.clear()

    @property
    def is_leaderless(self) -> bool:
        """Whether the node has known no leader for a while."""
        return self.frame.unix_ms - self._had_leader_ms > LEADERLESS_MS

    @property
    def freshest(self) -> ReadMode:
        """The best mode of a read that must also work without a leader."""
        return FOLLOWER if self._has_leader.is_set() else LOCAL

    def header(self, revision: int = 0) -> Fields:
        """Return the header of a response. The id of a member is the number of its node."""
        self.revision = max(self.revision, revision)
        ids = {"cluster_id": self._cluster_id, "member_id": self.node}
        return {**ids, "revision": revision, "raft_term": self._term}

    async def write(self, request: Write) -> Result:
        """Apply a request, at most once."""
        operation = commands.request(request)
        await self._leader()
        outcome = await self._client.submit(operation)
        self.wrote.set()
        self.revision = max(self.revision, outcome.revision)
        return result_of(outcome)

    async def read(self, request: Select | Read, mode: ReadMode = FOLLOWER) -> Result:
        """Read from the node: linearizably, or with `LOCAL` from what it has applied."""
        if mode is FOLLOWER:
            await self._leader()
        return await read_all(request, lambda query: self._ask(query, mode))

    async def _leader(self) -> None:
        if not self._has_leader.is_set():
            await asyncio.wait_for(self._has_leader.wait(), TIMEOUT_S)

    async def _ask(self, query: Read, mode: ReadMode) -> Result:
        reported = self.revision
        result = unpack_result(
            await self._client.submit(ModelQuery(pack(query)), None, self.node, mode)
        )
        if result.revision < reported and mode is LOCAL and self._has_leader.is_set():
            return await self._ask(query, FOLLOWER)  # the node has not applied our own write yet
        return result
