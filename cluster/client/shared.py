"""What the pipelines of one client share: its requests, its output, and the numbers that it uses once."""

from collections.abc import Callable, Mapping, Sequence

from cluster.client.request import Flight
from cluster.client.types import ClientConfig, Completion, Outgoing
from node.kv.commands import SESSION_NONCE
from node.raft.types import NodeId


class Shared[PipelineT]:
    """The state that all pipelines of one client share. A *pipeline* sends and retries the requests of one group."""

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
        """A random number that keeps this client's sessions apart from all others; 0 if it has none."""
        self.cluster_id = cluster_id
        self.nodes = list(nodes)
        """All routes share this list. A refusal may add a node that joined later."""
        self.first = first
        """Where this client begins to look for a follower, so that clients use different ones."""
        self.config = config
        self.allowance_ns: Callable[[int], int] | None = None
        """On emulated hardware: how much longer an answer may take, given the number of bytes under way."""
        self.round_trips: Mapping[NodeId, int] = {}
        """In a cluster with regions: the round trip to each node, in ns."""
        self.requests: dict[int, tuple[PipelineT, Flight]] = {}
        """By request id: the pipeline and the request (`Flight`) of every unanswered attempt."""
        self.outgoing: list[Outgoing] = []
        """The requests that the core's next `poll` returns for sending."""
        self.completions: list[Completion] = []
        """The results and errors that the caller has not taken yet."""
        self.pending = 0
        """How many operations are submitted and not completed. `pending_bytes` is their size."""
        self.pending_bytes = 0
        self.next_request_id = 1
        self.single_clock = 0
        """The Unix time (µs) that identifies a write without a session, or 0. See `ClientCore.expect_one_write`."""

    def answer_ns_max(self) -> int:
        """Return the time in which a ready node answers a small request, at any distance."""
        return self.config.request_timeout_ns + (self.allowance_ns(0) if self.allowance_ns else 0)

    def session_nonce(self) -> bytes:
        """Return the nonce for a session that the next request opens."""
        return SESSION_NONCE.pack(self.nonce, self.next_request_id) if self.nonce else b""
