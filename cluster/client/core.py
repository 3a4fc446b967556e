"""The client without I/O: operations and replies go in, requests and completions come out.

There are no sockets, threads, clocks or random numbers here. So the real client
(`cluster/client/api.py`) and the simulator can use the same core. All times are integers: ns of one
monotonic clock of the caller.

After every event the caller must: call `poll(now)`, send the requests that it returns (and call
`not_sent` for each that cannot be sent), deliver `take_completions()`, and call again at
`next_deadline()` at the latest.

A key belongs to group CRC-32C(key) mod G. Each group has its own session, window and leader (see
`pipeline`). Operations that are pending at the same time may be applied in any order.

Four requests are in flight. While answers are slow, as from a distant quorum, up to 32 leave at even intervals.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, cast

from cluster.client.bulk import Bulk, BulkPart, Listed
from cluster.client.gather import Gather
from cluster.client.pace import NEVER
from cluster.client.pipeline import Pipeline
from cluster.client.request import Pending, Waiting, WriteFlight
from cluster.client.shared import Shared
from cluster.client.types import (
    LINEARIZABLE,
    LOCAL,
    ClientConfig,
    Completion,
    DefiniteError,
    Get,
    ModelQuery,
    Outgoing,
    Query,
    ReadMode,
    Ticket,
)
from cluster.client.waits import WaitPipeline, wait_ns
from node.kv.commands import Operation
from node.limits import CLUSTER_ID_BYTES, KEY_BYTES_MAX, QUERY_BYTES_MAX
from node.raft.types import NO_NODE, Buffer, GroupId, NodeId
from node.wire.client import Refusal, ReplyOrigin, Status, WireError, decode_reply
from wal.checksum import crc32c

_EXPIRY_GRAIN_NS: Final = 5_000_000
"""Deadlines are exact to 5 ms, because each search for late operations visits all pending ones."""
_ONLY_GROUP: Final = GroupId(0)
NEEDS_ONE_GROUP: Final = "transactions, watches, leases and proofs need a cluster with one group"
_PIPELINES_MIN: Final = 1_024
"""So many pipelines are always kept: about 1 MB."""


def group_of(key: bytes, groups: int) -> GroupId:
    """Return the group that a key belongs to."""
    return GroupId(crc32c(key) % groups if groups > 1 else 0)


class ClientCore:
    """A client's view of all groups of one cluster. Not thread-safe."""

    def __init__(
        self,
        cluster_id: bytes,
        nodes: Sequence[NodeId],
        groups: int,
        config: ClientConfig | None = None,
        first: int = 0,
        *,
        nonce: int = 0,
    ) -> None:
        """`first`: a number that differs between clients, so that their reads use different followers.

        `nonce`: a random number from 1 to 2^64 - 1, which keeps the sessions of this client apart from
        all others (`node.kv.ids`). With 0, the client must not outlive a restore of the cluster.
        """
        assert 0 <= nonce < 1 << 64
        assert len(cluster_id) == CLUSTER_ID_BYTES
        assert groups > 0
        assert nodes
        self._config = ClientConfig() if config is None else config
        self._groups = groups
        self._shared: Shared[Pipeline] = Shared(
            cluster_id, sorted(nodes), self._config, first, nonce=nonce
        )
        self._pipelines: dict[tuple[GroupId, NodeId, ReadMode], Pipeline] = {}
        self._wait_pipelines: dict[tuple[NodeId, ReadMode], Pipeline] = {}
        self._pipelines_max = _PIPELINES_MIN
        """With so many pipelines, idle ones are forgotten (`_forget_ages`)."""
        self._active: dict[Pipeline, None] = {}
        self._take_ticket = cast("Callable[[], Ticket]", itertools.count(1).__next__)
        self._expire_at = NEVER
        self.completions: Final[Sequence[Completion]] = self._shared.completions
        """What `take_completions` would return now."""
        self.malformed = 0
        """Replies that could not be decoded and were dropped."""
        self.unexpected = 0
        """Replies to requests that are not pending."""
        self.origins: dict[NodeId, ReplyOrigin] = {}
        """Of the last reply of each node."""

    @property
    def pending(self) -> int:
        """Number of operations that were submitted and are not completed."""
        return self._shared.pending

    def allow(self, allowance_ns: Callable[[int], int] | None) -> None:
        """Wait longer before a retry: see `Connections.allowance_ns`."""
        self._shared.allowance_ns = allowance_ns

    def set_round_trips(self, round_trips: Mapping[NodeId, int]) -> None:
        """Send follower and stale reads to the nearest ready node: see `Connections.round_trips`."""
        self._shared.round_trips = round_trips

    def skip_request_ids(self, first_id: int) -> None:
        """Use no request id below this one."""
        self._shared.next_request_id = max(self._shared.next_request_id, first_id)

    def set_nodes(self, nodes: Sequence[NodeId]) -> None:
        """Say which nodes the cluster has now; at least one. The client also learns of nodes from hints."""
        assert nodes
        self._shared.nodes[:] = sorted(nodes)

    # --- operations in ----------------------------------------------------------------

    def submit_write(
        self, operation: Operation, now: int, deadline: int, leader: NodeId | None = None
    ) -> Ticket:
        """Queue a write. Raises DefiniteError if its keys are in several groups or the client is full.

        With `leader`, no other node gets it.
        """
        group = _ONLY_GROUP if self._groups == 1 else self._group_of_all(operation.keys)
        self._admit(1, deadline)
        ticket = self._take_ticket()
        pending = Pending(ticket, operation, now, deadline)
        self._submit(self._pipeline(group, leader or NO_NODE), pending)
        return ticket

    def submit_bulk(
        self,
        listed: Listed,
        now: int,
        deadline: int,
        node: NodeId | None = None,
        mode: ReadMode | None = None,
    ) -> Ticket:
        """Queue many writes or gets under one ticket. Raises DefiniteError without queueing any of them.

        `node` and `mode` are for gets: see `submit_read`.
        """
        reader = self._reader(node, mode)
        places: dict[GroupId, list[int]] = {}
        if self._groups > 1:
            for place in range(len(listed)):
                group = self._group_of_all(listed.keys(place))
                places.setdefault(group, []).append(place)
        self._admit(len(listed), deadline)
        bulk = Bulk(self._take_ticket(), listed, now, deadline)
        if self._groups == 1:
            self._submit(self._pipeline(_ONLY_GROUP, *reader), BulkPart(bulk, range(len(listed))))
        for group, own in places.items():
            self._submit(self._pipeline(group, *reader), BulkPart(bulk, own))
        return bulk.ticket

    def submit_read(
        self,
        query: Query,
        now: int,
        deadline: int,
        node: NodeId | None = None,
        mode: ReadMode | None = None,
    ) -> Ticket:
        """Queue a read. Raises DefiniteError as for writes.

        Only `node` may answer, if it is set. Without a `mode`, the read is linearizable, or local if
        `node` is set. The deadline of a query that waits for events moves by its wait.
        """
        reader = self._reader(node, mode)
        _check_query(query)
        waits_ns = wait_ns(query)
        deadline += waits_ns
        self._admit(1, deadline)
        pending = Pending(self._take_ticket(), query, now, deadline)
        if isinstance(query, Get):
            group = group_of(query.key, self._groups)
            self._submit(self._pipeline(group, *reader), pending)
        elif self._groups == 1:
            pipeline = (
                self._wait_pipeline(reader) if waits_ns else self._pipeline(_ONLY_GROUP, *reader)
            )
            self._submit(pipeline, pending)
        elif isinstance(query, ModelQuery):
            raise DefiniteError(NEEDS_ONE_GROUP)
        else:
            gather = Gather(pending.ticket, query, self._groups)
            for number in range(self._groups):
                part = Pending(pending.ticket, query, now, deadline)
                part.gather = gather
                self._submit(self._pipeline(GroupId(number), *reader), part)
        return pending.ticket

    def _reader(self, node: NodeId | None, mode: ReadMode | None) -> tuple[NodeId, ReadMode]:
        """Return the node that must answer a read (NO_NODE: any that the mode allows), and the mode."""
        if node is None:
            return NO_NODE, mode or LINEARIZABLE
        if node not in self._shared.nodes:
            nodes = ", ".join(map(str, self._shared.nodes))
            raise DefiniteError(f"there is no node {node}; nodes are {nodes}")
        return node, mode or LOCAL

    def _group_of_all(self, keys: Sequence[bytes]) -> GroupId:
        """Return which of several groups has an operation's keys. Raises DefiniteError unless one has all."""
        if not keys:
            raise DefiniteError(NEEDS_ONE_GROUP)
        group = group_of(keys[0], self._groups)
        for key in keys[1:]:
            if group_of(key, self._groups) != group:
                raise DefiniteError(
                    f"keys {keys[0]!r} and {key!r} are in different groups; "
                    "an atomic operation can only use one group"
                )
        return group

    def _admit(self, count: int, deadline: int) -> None:
        """Accept `count` more operations. Raises DefiniteError if too many are pending."""
        shared = self._shared
        config = self._config
        if (
            shared.pending + count > config.pending_operations_max
            or shared.pending_bytes >= config.pending_bytes_max
        ):
            raise DefiniteError(
                f"{shared.pending} operations of {shared.pending_bytes} bytes are pending; the"
                f" client's limit is {config.pending_operations_max} or"
                f" {config.pending_bytes_max} bytes"
            )
        if deadline < self._expire_at:  # noqa: PLR1730 - `min` is a call, and this runs for every put
            self._expire_at = deadline

    def _pipeline(
        self, group: GroupId, pinned: NodeId = NO_NODE, mode: ReadMode = LINEARIZABLE
    ) -> Pipeline:
        pipeline = self._pipelines.get((group, pinned, mode))
        if pipeline is None:
            if mode.max_age_ms and len(self._pipelines) >= self._pipelines_max:
                self._forget_ages()
            pipeline = self._pipelines[group, pinned, mode] = Pipeline(
                self._shared, group, pinned, mode
            )
        return pipeline

    def _wait_pipeline(self, reader: tuple[NodeId, ReadMode]) -> Pipeline:
        if reader not in self._wait_pipelines:
            if len(self._wait_pipelines) >= _PIPELINES_MIN:
                self._wait_pipelines = {
                    k: x for k, x in self._wait_pipelines.items() if x in self._active
                }
            self._wait_pipelines[reader] = WaitPipeline(self._shared, _ONLY_GROUP, *reader)
        return self._wait_pipelines[reader]

    def _forget_ages(self) -> None:
        """Forget idle pipelines of reads with a maximum age: callers may choose a new age for each read."""
        self._pipelines = {
            key: pipeline
            for key, pipeline in self._pipelines.items()
            if pipeline in self._active or not key[2].max_age_ms
        }
        self._pipelines_max = max(_PIPELINES_MIN, 2 * len(self._pipelines))

    def _submit(self, pipeline: Pipeline, waiting: Waiting) -> None:
        self._active[pipeline] = None
        pipeline.submit(waiting)

    # --- the driver -------------------------------------------------------------------

    def poll(self, now: int) -> list[Outgoing]:
        """Return the requests to send now, in order."""
        if now >= self._expire_at:
            earliest = min((pipeline.expire(now) for pipeline in self._active), default=NEVER)
            self._expire_at = max(earliest, now + _EXPIRY_GRAIN_NS)
        for pipeline in list(self._active):
            pipeline.poll(now)
            if pipeline.idle:
                del self._active[pipeline]
        outgoing = self._shared.outgoing
        self._shared.outgoing = []
        return outgoing

    def receive(self, node: NodeId, parts: Sequence[Buffer], now: int) -> None:
        """Process a reply from `node`. A malformed or unexpected reply is counted and dropped."""
        try:
            reply = decode_reply(parts)
        except WireError:
            self.malformed += 1
            return
        request_id = reply.origin.request_id
        is_unreachable = type(reply) is Refusal and reply.status is Status.UNREACHABLE
        if is_unreachable and not request_id:
            self.peer_lost(node, now)
            return
        found = self._shared.requests.get(request_id)
        if found is None or found[1].attempts[request_id].node != node:
            self.unexpected += 1
            return
        pipeline, flight = found
        self.origins[node] = reply.origin
        if is_unreachable and not pipeline.is_aimed(flight):
            pipeline.not_sent(flight, request_id, now)
        else:
            pipeline.answered(flight, request_id, reply, now)

    def not_sent(self, outgoing: Outgoing, now: int) -> None:
        """Report that a request from the last poll could not be sent. It certainly never left."""
        found = self._shared.requests.get(outgoing.request_id)
        if found is not None:
            pipeline, flight = found
            pipeline.not_sent(flight, outgoing.request_id, now)

    def stamps(self, outgoing: Outgoing) -> Iterator[tuple[Ticket, int, int]]:
        """Yield (ticket, session, sequence number) of the writes outside a bulk, in a request from the last poll."""
        found = self._shared.requests.get(outgoing.request_id)
        if found is not None and isinstance(found[1], WriteFlight):
            yield from found[1].stamps()

    def peer_lost(self, node: NodeId, now: int) -> None:
        """Report a broken connection. Requests to that node are unanswered, but it may have applied them."""
        for pipeline in (*self._pipelines.values(), *self._wait_pipelines.values()):
            pipeline.peer_lost(node, now)

    def take_completions(self) -> list[Completion]:
        """Return the operations completed since the last call. Each ticket appears once."""
        completions = self._shared.completions[:]
        self._shared.completions.clear()
        return completions

    def next_deadline(self) -> int | None:
        """Return when to poll next if nothing happens before; None: never. Call this right after a poll."""
        event = self._expire_at if self._shared.pending else NEVER
        for pipeline in self._active:
            event = min(event, pipeline.next_event())
        return None if event == NEVER else event

    def expect_one_write(self, unix_us: int) -> None:
        """Send the first write as a single write (`node.kv.sessions`), if it can be one. That needs a `nonce`."""
        assert self._shared.nonce
        self._shared.single_clock = unix_us

    def close_sessions(self) -> None:
        """Close all sessions, so that the nodes can delete their answers. The next polls send this."""
        for pipeline in self._pipelines.values():
            pipeline.close_session()
            if not pipeline.idle:
                self._active[pipeline] = None

    @property
    def idle(self) -> bool:
        """Whether, after a poll, there is nothing to send and no answer to wait for."""
        return not self._active

    def abandon(self, reason: str) -> None:
        """Fail everything that is pending, with a DefiniteError where that is certain."""
        for pipeline in list(self._active):
            pipeline.abandon(reason)
        self._active.clear()


def _check_query(query: Query) -> None:
    if isinstance(query, Get):
        if not 0 < len(query.key) <= KEY_BYTES_MAX:
            raise DefiniteError(f"a key must have 1 to {KEY_BYTES_MAX} bytes, not {len(query.key)}")
    elif isinstance(query, ModelQuery):
        if len(query.packed) > QUERY_BYTES_MAX:
            raise DefiniteError(f"range bounds must have at most {KEY_BYTES_MAX} bytes")
    elif max(len(query.start), len(query.end)) > KEY_BYTES_MAX or query.limit < 0:
        raise DefiniteError(
            f"range bounds must have at most {KEY_BYTES_MAX} bytes, and limit must be 0 or more"
        )
