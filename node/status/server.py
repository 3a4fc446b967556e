"""What the host of a real server adds to a node's status."""

from dataclasses import dataclass
from typing import Final

GROUPS_TOPIC: Final = "__consumer_offsets"
TRANSACTIONS_TOPIC: Final = "__transaction_state"
WAL_FIELDS: Final = "fsyncs", "entries", "bytes_written", "fsync_ns"
"""What "wal" in `ServerSnapshot.known` stands for."""


@dataclass(frozen=True, slots=True)
class KafkaPartition:
    """A partition of a real Kafka. Without a leader, `leader` is 0."""

    topic: str
    number: int
    leader: int
    epoch: int
    replicas: tuple[int, ...]
    in_sync: tuple[int, ...]

    @property
    def is_internal(self) -> bool:
        """Whether its leader is a coordinator."""
        return self.topic in (GROUPS_TOPIC, TRANSACTIONS_TOPIC)


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaSnapshot:
    """What one real broker knows."""

    brokers: tuple[int, ...] = ()
    """Those that are not fenced."""
    partitions: tuple[KafkaPartition, ...] = ()
    total: int = 0
    """The number of partitions, with those that are too many to list."""
    transactional_ids: tuple[str, ...] = ()
    """Those that this broker coordinates."""
    has_more_ids: bool = False


@dataclass(frozen=True, slots=True)
class PacketCounts:
    """The packets of one node at the packet switch, since the start of the cluster."""

    sent: int = 0
    received: int = 0
    dropped: int = 0
    """Those of `sent` that were lost to a fault, a full queue, or a receiver without power."""
    sent_bytes: int = 0
    received_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerSnapshot:
    """A real server tells only a part of what raftdeck's own node does."""

    ready: bool = False
    """Whether it has passed its newest check of readiness, and that check is recent."""
    ready_ns: int = 0
    """When the last check that it passed began, on the machine's monotonic clock; 0 while it is starting."""
    is_failing: bool = False
    """Whether it was ready, and has failed its checks since. A node that has just thawed is neither."""
    is_only_knocked: bool = False
    """Whether its check is a mere connection, which a server that hangs may pass."""
    has_held_once: bool = False
    """Whether its `[ready]` has not held twice in a row since the start, and so is no test of health."""
    version: str = ""
    known: tuple[str, ...] = ()
    """The fields of its `GroupSnapshot` that it has reported, and "wal" for the counters of its log."""
    problem: str = ""
    """Why it is not ready, or why its status cannot be read now."""
    has_roles: bool = False
    """Whether its recipe can tell a leader."""
    leads_since_ns: int = 0
    """When its wrapper first saw it lead, on the machine's monotonic clock. Without terms, the newest claim wins."""
    role_ns: int = 0
    """When the check began in which it told its role, on the same clock. It may have failed that check."""
    counted_ns: int = 0
    """The uptime at which the counters of its log were read."""
    kafka: KafkaSnapshot | None = None
    bypasses: tuple[str, ...] = ()
    """Its connections to other nodes that go around the proxy, as sentences."""
    packets: PacketCounts | None = None
    """None behind the proxy."""

    def reports(self, section: str, field: str) -> bool:
        """Tell whether the real server supplies the metric `field` of `section`. Other fields hold only defaults."""
        if section == "wal":
            return "wal" in self.known and field in WAL_FIELDS
        # Every server has an uptime, and the host measures the disk itself. A group's fields depend on the server.
        return (
            field == "uptime_ns"
            or section == "disk"
            or (section == "group" and field in self.known)
        )
