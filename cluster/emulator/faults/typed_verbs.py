"""The signatures of the methods of `cluster.emulator.faults.verbs.Verbs`, for editors and type checkers.

Generated from `cluster.emulator.faults.table` by `python -m scripts.reference`. Do not edit.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Literal

from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.verbs import ConnectingVerbs, Verbs

if TYPE_CHECKING:
    from cluster.client.api import Client  # noqa: F401 - in the quoted base of ClientVerbs

Selector = str | int | Collection[str | int]
"""Nodes: "leader", "n2", 2 or [1, 2]."""
Time = float | str
"""Seconds, or a text such as "50ms"."""
ErrorName = Literal[
    "ErrTimeout",
    "ErrTimeoutDueToLeaderFail",
    "ErrTimeoutDueToConnectionLost",
    "ErrNoLeader",
    "ErrLeaderChanged",
    "ErrStopped",
    "ErrUnhealthy",
    "ErrNotLeader",
    "ErrTooManyRequests",
    "ErrNoSpace",
    "ErrCompacted",
    "ErrFutureRev",
    "ErrLeaseNotFound",
    "ErrRequestTooLarge",
    "ErrTooManyOps",
    "ErrPermissionDenied",
    "ErrInvalidAuthToken",
    "ErrAuthOldRevision",
    "ErrCorrupt",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
    "REQUEST_TIMED_OUT",
    "UNKNOWN_SERVER_ERROR",
    "OFFSET_OUT_OF_RANGE",
    "CORRUPT_MESSAGE",
    "UNKNOWN_TOPIC_OR_PARTITION",
    "LEADER_NOT_AVAILABLE",
    "NOT_LEADER_OR_FOLLOWER",
    "BROKER_NOT_AVAILABLE",
    "REPLICA_NOT_AVAILABLE",
    "MESSAGE_TOO_LARGE",
    "OFFSET_METADATA_TOO_LARGE",
    "NETWORK_EXCEPTION",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "COORDINATOR_NOT_AVAILABLE",
    "NOT_COORDINATOR",
    "INVALID_TOPIC_EXCEPTION",
    "RECORD_LIST_TOO_LARGE",
    "NOT_ENOUGH_REPLICAS",
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    "INVALID_REQUIRED_ACKS",
    "ILLEGAL_GENERATION",
    "INCONSISTENT_GROUP_PROTOCOL",
    "INVALID_GROUP_ID",
    "UNKNOWN_MEMBER_ID",
    "INVALID_SESSION_TIMEOUT",
    "REBALANCE_IN_PROGRESS",
    "INVALID_COMMIT_OFFSET_SIZE",
    "TOPIC_AUTHORIZATION_FAILED",
    "GROUP_AUTHORIZATION_FAILED",
    "CLUSTER_AUTHORIZATION_FAILED",
    "INVALID_TIMESTAMP",
    "UNSUPPORTED_VERSION",
    "TOPIC_ALREADY_EXISTS",
    "INVALID_PARTITIONS",
    "INVALID_REPLICATION_FACTOR",
    "INVALID_REPLICA_ASSIGNMENT",
    "INVALID_CONFIG",
    "NOT_CONTROLLER",
    "INVALID_REQUEST",
    "UNSUPPORTED_FOR_MESSAGE_FORMAT",
    "POLICY_VIOLATION",
    "OUT_OF_ORDER_SEQUENCE_NUMBER",
    "DUPLICATE_SEQUENCE_NUMBER",
    "INVALID_PRODUCER_EPOCH",
    "INVALID_TXN_STATE",
    "INVALID_PRODUCER_ID_MAPPING",
    "INVALID_TRANSACTION_TIMEOUT",
    "CONCURRENT_TRANSACTIONS",
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
    "OPERATION_NOT_ATTEMPTED",
    "KAFKA_STORAGE_ERROR",
    "UNKNOWN_PRODUCER_ID",
    "NON_EMPTY_GROUP",
    "GROUP_ID_NOT_FOUND",
    "FETCH_SESSION_ID_NOT_FOUND",
    "INVALID_FETCH_SESSION_EPOCH",
    "LISTENER_NOT_FOUND",
    "TOPIC_DELETION_DISABLED",
    "FENCED_LEADER_EPOCH",
    "UNKNOWN_LEADER_EPOCH",
    "UNSUPPORTED_COMPRESSION_TYPE",
    "OFFSET_NOT_AVAILABLE",
    "MEMBER_ID_REQUIRED",
    "GROUP_MAX_SIZE_REACHED",
    "FENCED_INSTANCE_ID",
    "GROUP_SUBSCRIBED_TO_TOPIC",
    "INVALID_RECORD",
    "UNSTABLE_OFFSET_COMMIT",
    "THROTTLING_QUOTA_EXCEEDED",
    "PRODUCER_FENCED",
    "UNKNOWN_TOPIC_ID",
    "INCONSISTENT_TOPIC_ID",
    "TRANSACTIONAL_ID_NOT_FOUND",
    "FETCH_SESSION_TOPIC_ID_ERROR",
    "MISMATCHED_ENDPOINT_TYPE",
    "UNSUPPORTED_ENDPOINT_TYPE",
    "TRANSACTION_ABORTABLE",
]
"""The words of `--error`."""


class NodeVerbs(Verbs):
    """The verbs of `raftdeck node`."""

    if TYPE_CHECKING:

        def kill(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Kill node processes with SIGKILL, without warning."""

        def stop(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Stop nodes cleanly."""

        def start(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Start nodes that are killed, stopped or crashed."""

        def restart(
            self, selector: Selector, *, rolling: bool = ..., seed: int | None = None
        ) -> ActionResult:
            """Stop nodes cleanly, then start them."""

        def pause(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Freeze node processes with SIGSTOP."""

        def resume(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Continue frozen node processes with SIGCONT."""

        def remove(
            self,
            selector: Selector,
            *,
            logs: Literal["protect", "stop"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Remove nodes from the cluster. The others take over before they end."""

        def replace(
            self,
            selector: Selector,
            *,
            logs: Literal["protect", "stop"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Put a new node, with a new number, in the place of a lost one. It gets the data from the others."""

        def promote(
            self,
            selector: Selector,
            *,
            logs: Literal["protect", "stop"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make learners voters, as soon as they have caught up."""

        def lead(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Transfer the leadership of all groups to one node."""

        def throttle(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            share: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Give processes only a small share of the CPU."""

        def crashloop(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            every: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Kill nodes again and again, soon after each start."""

        def descriptors(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Prevent processes from opening more file descriptors."""

        def memory(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Prevent processes from allocating more memory."""

        def storm(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            every: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Transfer the leadership among these nodes again and again."""

        def churn(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            count: int | str = ...,
            every: Time = ...,
            logs: Literal["protect", "stop"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Add and remove nodes repeatedly. The removed nodes are the selected or the new ones."""

        def burst(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Flood the whole cluster with writes that change no key."""

        def fault(
            self, selector: Selector, name: str, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Run a fault that the server's recipe declares, on one node after the other."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """End all faults, of any kind, that name these nodes."""

        def timeout(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Let the election timer of nodes expire now. A leader sends its heartbeat."""


class DiskVerbs(Verbs):
    """The verbs of `raftdeck disk`."""

    if TYPE_CHECKING:

        def slow(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            on: Literal[
                "create", "write", "sync", "truncate", "rename", "unlink", "dir-sync"
            ] = ...,
            by: Time = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make syncs (or another operation) slower."""

        def stall(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            on: Literal[
                "create", "write", "sync", "truncate", "rename", "unlink", "dir-sync"
            ] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make syncs (or another operation) hang until the fault ends."""

        def fail(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            on: Literal[
                "create", "write", "sync", "truncate", "rename", "unlink", "dir-sync"
            ] = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make a sync (or another operation) fail with EIO."""

        def full(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            bytes: int | str = ...,
            writes: Literal["growing", "all"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make the disk full: no file can grow."""

        def short(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Make a write store only a part of its data, and end with ENOSPC."""

        def flip(
            self,
            selector: Selector,
            *,
            segment: int | str = ...,
            offset: int | str = ...,
            bit: int | str = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Flip one bit in a log file."""

        def torn(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Simulate a power cut: a random part of the unsynced data survives."""

        def powercut(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Simulate a power cut: unsynced data is lost."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """End all disk faults, and show what they did."""

        def at(
            self,
            selector: Selector,
            point: Literal[
                "wal.create.before",
                "wal.create.after",
                "wal.write.before",
                "wal.write.after",
                "wal.sync.before",
                "wal.sync.after",
                "wal.truncate.before",
                "wal.truncate.after",
                "wal.rename.before",
                "wal.rename.after",
                "wal.unlink.before",
                "wal.unlink.after",
                "wal.dir-sync.before",
                "wal.dir-sync.after",
                "snap.create.before",
                "snap.create.after",
                "snap.write.before",
                "snap.write.after",
                "snap.sync.before",
                "snap.sync.after",
                "snap.truncate.before",
                "snap.truncate.after",
                "snap.rename.before",
                "snap.rename.after",
                "snap.unlink.before",
                "snap.unlink.after",
                "snap.dir-sync.before",
                "snap.dir-sync.after",
            ],
            action: Literal["kill", "error", "stall", "powercut"],
            *,
            seconds: Time = ...,
            times: int | str = ...,
            files: str | bytes = ...,
            restart: bool = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Crash the node, fail or stall once, at a named point of the write path."""

        def lie(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Make syncs report success and store nothing. A kill or power cut before a true sync loses the data permanently."""

        def show(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Show the disk faults: state, how often each took effect, and where."""


class NetVerbs(Verbs):
    """The verbs of `raftdeck net`."""

    if TYPE_CHECKING:

        def isolate(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Cut each node off from all others."""

        def partition(
            self,
            selector: Selector,
            peer: Selector = ...,
            *,
            seconds: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Split the cluster: these nodes on one side, the rest on the other. A second selector splits the rest again."""

        def cut(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Cut single links, or single types of messages, both ways."""

        def mute(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Drop what nodes send. They still hear the others."""

        def deaf(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Drop what is sent to nodes. The others still hear them."""

        def bridge(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Split the other nodes into two halves. Only these nodes reach both."""

        def ring(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Let each node reach a different majority. Needs four nodes or more."""

        def swizzle(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Cut nodes off one by one, and let them return in another order."""

        def flap(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            every: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Cut and repair links alternately."""

        def jam(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Queue all messages, and deliver them at once at the end."""

        def loss(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            odds: int | str = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Drop some messages."""

        def duplicate(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            odds: int | str = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Deliver some messages twice."""

        def replay(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            odds: int | str = ...,
            by: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Deliver some messages again, much later."""

        def reorder(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            odds: int | str = ...,
            by: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Delay some messages, so that later ones overtake them."""

        def delay(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            by: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Delay every message, both ways."""

        def jitter(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            by: Time = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Delay messages by random times. They keep their order."""

        def bandwidth(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            rate: int | str = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Limit the bytes per second."""

        def corrupt(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            odds: int | str = ...,
            peer: Selector = ...,
            messages: Collection[str] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Flip one bit in some messages."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """End the network faults that name these nodes."""

        def hold(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Hold the messages that these nodes send, and stop their timers."""

        def release(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """End a hold: the held messages are sent, and the timers run again."""

        def deliver(
            self,
            selector: Selector,
            *,
            to: Selector = ...,
            messages: Collection[str] = ...,
            count: int | str = ...,
            id: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Deliver held messages of these senders."""

        def drop(
            self,
            selector: Selector,
            *,
            to: Selector = ...,
            messages: Collection[str] = ...,
            count: int | str = ...,
            id: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Drop held messages of these senders."""

        def copy(
            self,
            selector: Selector,
            *,
            to: Selector = ...,
            messages: Collection[str] = ...,
            count: int | str = ...,
            id: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Duplicate held messages of these senders. The copies are held too."""

        def step(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Deliver all held messages of these nodes. If there is none, let their timers run until the first expires."""


class ClockVerbs(Verbs):
    """The verbs of `raftdeck clock`."""

    if TYPE_CHECKING:

        def jump(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            by: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let clocks jump ahead, once. They stay ahead until the node restarts."""

        def drift(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            speed: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let clocks run too fast or too slowly."""

        def strobe(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            every: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let clocks stop and jump alternately."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """Let clocks run at the true speed again. They keep their offset."""


class FileVerbs(Verbs):
    """The verbs of `raftdeck file`."""

    if TYPE_CHECKING:

        def wipe(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Empty the directory of a node."""

        def rollback(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Give a node an older copy of its directory."""

        def swap(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Give two nodes each other's directory."""

        def truncate(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Truncate the end of the log."""

        def hole(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Fill a sector in the middle of the log with zeros."""

        def misdirect(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Write a sector of the log to a wrong place."""

        def flip(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            files: str | bytes = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Flip one bit in the log."""

        def snapshot(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Flip one bit in the newest snapshot."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """Give nodes their intact files back."""


class ClientVerbs(ConnectingVerbs["Client"]):
    """The verbs of `raftdeck client`."""

    if TYPE_CHECKING:

        def cut(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            api: Literal["etcd", "kafka"] = ...,
            only: Literal["requests", "replies"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Reset the connections of clients to these nodes, and every new one."""

        def reset(
            self,
            selector: Selector,
            *,
            api: Literal["etcd", "kafka"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Reset the open connections of clients, once. They can connect again."""

        def hang(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            api: Literal["etcd", "kafka"] = ...,
            only: Literal["requests", "replies"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Keep connections open, and pass no byte until the fault ends."""

        def delay(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            by: Time = ...,
            api: Literal["etcd", "kafka"] = ...,
            only: Literal["requests", "replies"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Delay the bytes between clients and nodes."""

        def bandwidth(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            rate: int | str = ...,
            api: Literal["etcd", "kafka"] = ...,
            only: Literal["requests", "replies"] = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Limit the bytes per second of each connection and direction."""

        def fail(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            error: ErrorName = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Answer requests with an error, and do not apply them. Only NOT_ENOUGH_REPLICAS_AFTER_APPEND applies them."""

        def fail_after(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            error: ErrorName = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Apply requests, and then answer them with an error."""

        def fail_part(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            error: ErrorName = ...,
            times: int | str = ...,
            odds: int | str = ...,
            seconds: Time = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Fail only the last partition of requests that have several, and apply the rest."""

        def apply_late(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Answer one write with a timeout. Apply it when the fault ends, or just before the next write at that node."""

        def stale_read(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            seconds: Time = ...,
            key: str | bytes = ...,
            nth: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Answer one serializable read as a member that lags. It has only the state that it has already shown to a client."""

        def lose_reply(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            times: int | str = ...,
            odds: int | str = ...,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            reset: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Apply requests, and never answer them."""

        def before(
            self,
            selector: Selector,
            kind: Collection[str],
            event: Literal[
                "kill",
                "isolate",
                "reset",
                "cut",
                "expire-lease",
                "expire-token",
                "compact",
                "rebalance",
                "evict",
                "move-leader",
                "move-coordinator",
                "expire-transaction",
            ],
            *,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            lease: int | str = ...,
            quiet: Time = ...,
            brief: bool = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Hold one request while another fault begins. The events kill, isolate and move hit the node that has the request; with etcd, it first becomes the leader. After expire-lease, --quiet is 1s by default. The event cut keeps clients from all nodes for as long as a failover takes."""

        def pause(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            copy: int | str = ...,
            lease: int | str = ...,
            quiet: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Pause a program at the reply to one request. Meanwhile its leases or sessions expire, and other clients act. A copy of a service gets SIGSTOP; another client of etcd only waits for the reply."""

        def crash(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            applied: bool = ...,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            copy: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Kill a copy of a test's service at one request. That is not applied, unless you give --applied. The copy starts again."""

        def stop(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            applied: bool = ...,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            copy: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Send SIGTERM to a copy of a test's service. One of its requests is in flight meanwhile. The copy starts again."""

        def race(
            self,
            selector: Selector,
            kind: Collection[str],
            *,
            seconds: Time = ...,
            key: str | bytes = ...,
            topic: str | bytes = ...,
            nth: int | str = ...,
            copy: int | str = ...,
            quiet: Time = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let the other copies of a test's service overtake one request. It is held until they have started, and have acted."""

        def end_watch(
            self, selector: Selector, *, key: str | bytes = ..., seed: int | None = None
        ) -> ActionResult:
            """Cancel the open watches of etcd's clients."""

        def compact(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Compact the revisions that etcd's watches need next. With --for, they first get no events for that time."""

        def expire_lease(
            self,
            selector: Selector,
            *,
            key: str | bytes = ...,
            lease: int | str = ...,
            copy: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let etcd's leases expire now, in the whole cluster. Their keys are deleted."""

        def expire_token(self, selector: Selector, *, seed: int | None = None) -> ActionResult:
            """Let the tokens of etcd's users expire now, at these nodes. Open watches continue."""

        def rebalance(
            self, selector: Selector, *, group: str | bytes = ..., seed: int | None = None
        ) -> ActionResult:
            """Make the members of Kafka's consumer groups join again, in the whole cluster."""

        def evict(
            self,
            selector: Selector,
            *,
            group: str | bytes = ...,
            copy: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Let the sessions of the members of Kafka's consumer groups expire now. It affects the groups that these nodes coordinate."""

        def move_coordinator(
            self, selector: Selector, *, seconds: Time = ..., seed: int | None = None
        ) -> ActionResult:
            """Move Kafka's groups and transactional ids away from these nodes. They return when the fault ends."""

        def move_leader(
            self,
            selector: Selector,
            *,
            seconds: Time = ...,
            topic: str | bytes = ...,
            partition: int | str = ...,
            seed: int | None = None,
        ) -> ActionResult:
            """Move the leaders of Kafka's partitions away from these nodes. They return when the fault ends."""

        def expire_transaction(
            self, selector: Selector, *, id: str | bytes = ..., seed: int | None = None
        ) -> ActionResult:
            """Let Kafka's open transactions time out now, in the whole cluster. They are aborted."""

        def heal(self, selector: Selector = "all", *, seed: int | None = None) -> ActionResult:
            """End the faults between clients and these nodes."""
