"""What the pipelines of one client share: its requests, its output, and the numbers that it uses once."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from cluster.client.request import Flight
from cluster.client.types import ClientConfig, Completion, Outgoing
from node.kv.commands import SESSION_NONCE
from node.raft.types import NodeId


class Shared[PipelineT]:
    """The state that all pipelines of one core share."""

    __slots__ = (
        "allowance_ns",
        "cluster_id",
        "completions",
        "config",
        "first",
        "next_request_id",
        "nodes",
        "nonce",
        "outgoing",
        "pending",
        "pending_bytes",
        "requests",
        "round_trips",
        "single_clock",
    )

    def __init__(
        self,
        cluster_id: bytes,
        nodes: Sequence[NodeId],
        config: ClientConfig,
        first: int,
        *,
        nonce: int = 0,
    ) -> None:
        self.nonce = nonce
        """See `ClientCore`."""
        self.cluster_id = cluster_id
        self.nodes = list(nodes)
        """All routes share this list. A refusal may add a node that joined later."""
        self.first = first
        """Where this client begins to look for a follower, so that clients use different ones."""
        self.config = config
        self.allowance_ns: Callable[[int], int] | None = None
        """See `Connections.allowance_ns`."""
        self.round_trips: Mapping[NodeId, int] = {}
        """See `Connections.round_trips`."""
        self.requests: dict[int, tuple[PipelineT, Flight]] = {}
        """Every unanswered attempt, by request id."""
        self.outgoing: list[Outgoing] = []
        self.completions: list[Completion] = []
        self.pending = 0
        self.pending_bytes = 0
        self.next_request_id = 1
        self.single_clock = 0
        """See `ClientCore.expect_one_write`."""

    def answer_ns_max(self) -> int:
        """Return the time in which a ready node answers a small request, at any distance."""
        return self.config.request_timeout_ns + (self.allowance_ns(0) if self.allowance_ns else 0)

    def session_nonce(self) -> bytes:
        """Return the nonce for a session that the next request opens."""
        return SESSION_NONCE.pack(self.nonce, self.next_request_id) if self.nonce else b""
