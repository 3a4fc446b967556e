"""The partitions and coordinators of a real Kafka in a `ClusterFrame`.

Each broker reports its own copy of the metadata. That of a broker which is cut off is old, so the copy on the
node of the active controller counts.
"""

import struct
from collections import Counter
from typing import Final

from cluster.common.text.plurals import counted
from cluster.common.text.suggestions import did_you_mean
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import UNKNOWN
from node.status.server import GROUPS_TOPIC, TRANSACTIONS_TOPIC, KafkaPartition, KafkaSnapshot

COLUMNS: Final = "partition", "state", "leader", "epoch", "replicas", "in sync"
IN_SYNC: Final = "in sync"


def _reports(frame: ClusterFrame) -> dict[int, KafkaSnapshot]:
    return {x.node: x.server.kafka for x in frame.nodes if x.server and x.server.kafka}


def _of_kafka(frame: ClusterFrame) -> ClusterFrame:
    """In a system of parts, return only the brokers."""
    return next((frame.of_part(part) for part in frame.parts if part.api == "kafka"), frame)


def is_real(frame: ClusterFrame) -> bool:
    """Tell whether the nodes are real brokers."""
    return frame.server == "kafka" or bool(_reports(frame))


def metadata(frame: ClusterFrame) -> KafkaSnapshot | None:
    """Return the newest copy; None unless a real broker answers."""
    frame = _of_kafka(frame)
    reports = _reports(frame)
    fresh = {x.node: reports[x.node] for x in frame.nodes if x.fresh and x.node in reports}
    return fresh.get(frame.leader() or 0) or max(
        fresh.values(), key=lambda one: sum(row.epoch + 1 for row in one.partitions), default=None
    )


def partitions(frame: ClusterFrame) -> list[KafkaPartition]:
    """Return the partitions, Kafka's own last."""
    found = metadata(frame)
    return sorted(found.partitions, key=lambda row: row.is_internal) if found else []


def state_of(frame: ClusterFrame, row: KafkaPartition) -> str:
    """Describe a partition. Kafka keeps a dead broker in its roles until its session ends."""
    if not row.leader:
        return "offline"
    if silent := [x.node for x in frame.nodes if x.node in row.in_sync and not x.fresh]:
        return f"waits for {frame.names.join(silent)}"
    return IN_SYNC if set(row.replicas) <= set(row.in_sync) else "under-replicated"


def cells(frame: ClusterFrame, row: KafkaPartition) -> tuple[str, ...]:
    """Return the `COLUMNS` of a partition."""
    return (
        f"{row.topic}/{row.number}",
        state_of(frame, row),
        frame.names(row.leader) if row.leader else UNKNOWN,
        str(row.epoch),
        " ".join(map(frame.names, row.replicas)),
        " ".join(map(frame.names, row.in_sync)) or "none",
    )


def summary(frame: ClusterFrame) -> str:
    """Name the controller and the brokers, and count the partitions that are in sync."""
    found = metadata(frame)
    leader = _of_kafka(frame).leader()
    text = f"controller {frame.names(leader) if leader else UNKNOWN}"
    if found is None:
        return f"{text}, no broker answers"
    good = sum(state_of(frame, row) == IN_SYNC for row in found.partitions)
    text += f", brokers {frame.names.join(found.brokers, ' ') or 'none'}"
    text += f", {good} of {counted(len(found.partitions), 'partition')} in sync"
    rest = found.total - len(found.partitions)
    return text + (f", {rest:,} more are not read" if rest else "")


def is_replicated(frame: ClusterFrame) -> bool:
    """Tell whether every node of Kafka is a broker, and every replica is in sync."""
    found = metadata(frame)
    if found is None or len(found.brokers) < len(_of_kafka(frame).nodes):
        return False
    return all(state_of(frame, row) == IN_SYNC for row in found.partitions)


def leader_of(frame: ClusterFrame, topic: str, number: int) -> int:
    """Return the leader of a partition. Raises LookupError."""
    if (found := metadata(frame)) is None:
        raise LookupError("no Kafka broker answers")
    rows = {f"{x.topic}/{x.number}": x for x in found.partitions}
    name = f"{topic}/{number}"
    if name not in rows and found.total > len(rows):
        raise LookupError(f"{name} is not among the {len(rows)} partitions that raftdeck reads")
    if name not in rows:
        raise LookupError(f"there is no partition {name}{did_you_mean(name, rows)}")
    if not rows[name].leader:
        raise LookupError(f"{name} has no leader at present")
    return rows[name].leader


def coordinator_of(frame: ClusterFrame, name: str) -> int:
    """Return the coordinator of a transactional id that is in use, or else of a group. Raises LookupError."""
    reports = _reports(frame)
    counts = Counter(row.topic for row in partitions(frame))

    def leader_in(topic: str) -> int:
        return leader_of(frame, topic, _java_hash(name) % max(1, counts[topic]))

    if not counts[TRANSACTIONS_TOPIC]:
        return leader_in(GROUPS_TOPIC)
    node = leader_in(TRANSACTIONS_TOPIC)
    if any(name in x.transactional_ids for x in reports.values()) or node == leader_in(
        GROUPS_TOPIC
    ):
        return node
    if node not in reports or reports[node].has_more_ids:
        raise LookupError(
            f"{frame.names(node)} does not report whether {name!r} is a transactional id"
        )
    return leader_in(GROUPS_TOPIC)


def _java_hash(text: str) -> int:
    """Return Kafka's `Utils.abs(text.hashCode())`."""
    value = 0
    for (unit,) in struct.iter_unpack(">H", text.encode("utf-16-be", "replace")):
        value = (31 * value + unit) % (1 << 32)
    return min(value, (1 << 32) - value) % (1 << 31)
