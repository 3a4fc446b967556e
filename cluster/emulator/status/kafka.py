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
    """Return each broker's last copy of the metadata, by node."""
    return {
        node_frame.node: node_frame.server.kafka
        for node_frame in frame.nodes
        if node_frame.server and node_frame.server.kafka
    }


def _of_kafka(frame: ClusterFrame) -> ClusterFrame:
    """Return the frame with only Kafka's nodes, if the system has other parts too."""
    return next((frame.of_part(part) for part in frame.parts if part.api == "kafka"), frame)


def is_real(frame: ClusterFrame) -> bool:
    """Tell whether the nodes are real brokers."""
    return frame.server == "kafka" or bool(_reports(frame))


def metadata(frame: ClusterFrame) -> KafkaSnapshot | None:
    """Return the newest copy of the metadata; None unless a real broker answers.

    That is the active controller's copy, or else the copy with the highest leader epochs.
    """
    frame = _of_kafka(frame)
    reports = _reports(frame)
    fresh = {
        node_frame.node: reports[node_frame.node]
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.node in reports
    }
    if of_controller := fresh.get(frame.leader() or 0):
        return of_controller
    # Epochs start at 0. Adding 1 makes a copy that knows a new partition count as newer.
    return max(
        fresh.values(),
        key=lambda report: sum(row.epoch + 1 for row in report.partitions),
        default=None,
    )


def partitions(frame: ClusterFrame) -> list[KafkaPartition]:
    """Return the partitions, with those of Kafka's internal topics last; empty if no broker answers."""
    found = metadata(frame)
    return sorted(found.partitions, key=lambda row: row.is_internal) if found else []


def state_of(frame: ClusterFrame, row: KafkaPartition) -> str:
    """Return the state of a partition: "offline", "waits for n2", "under-replicated" or "in sync".

    It waits for an in-sync replica that does not answer, because Kafka keeps a dead broker until its session ends.
    """
    if not row.leader:
        return "offline"
    if silent := [
        node_frame.node
        for node_frame in frame.nodes
        if node_frame.node in row.in_sync and not node_frame.fresh
    ]:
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
    report = metadata(frame)
    leader = _of_kafka(frame).leader()
    text = f"controller {frame.names(leader) if leader else UNKNOWN}"
    if report is None:
        return f"{text}, no broker answers"
    in_sync = sum(state_of(frame, row) == IN_SYNC for row in report.partitions)
    text += f", brokers {frame.names.join(report.brokers, ' ') or 'none'}"
    text += f", {in_sync} of {counted(len(report.partitions), 'partition')} in sync"
    unread = report.total - len(report.partitions)
    if unread:
        text += f", {unread:,} more are not read"
    return text


def is_replicated(frame: ClusterFrame) -> bool:
    """Tell whether every Kafka node is registered as a broker, and every replica is in sync."""
    found = metadata(frame)
    if found is None or len(found.brokers) < len(_of_kafka(frame).nodes):
        return False
    return all(state_of(frame, row) == IN_SYNC for row in found.partitions)


def leader_of(frame: ClusterFrame, topic: str, number: int) -> int:
    """Return the leader of a partition. Raises LookupError."""
    if (found := metadata(frame)) is None:
        raise LookupError("no Kafka broker answers")
    rows = {f"{row.topic}/{row.number}": row for row in found.partitions}
    name = f"{topic}/{number}"
    if name not in rows and found.total > len(rows):
        raise LookupError(f"{name} is not among the {len(rows)} partitions that raftdeck reads")
    if name not in rows:
        raise LookupError(f"there is no partition {name}{did_you_mean(name, rows)}")
    if not rows[name].leader:
        raise LookupError(f"{name} has no leader at present")
    return rows[name].leader


def coordinator_of(frame: ClusterFrame, name: str) -> int:
    """Return the broker that coordinates `name`. Raises LookupError if that cannot be determined.

    `name` counts as a transactional id if a broker reports it as one, and otherwise as a consumer group. As in Kafka,
    the coordinator leads the partition to which the name hashes, in the internal topic for transactions or groups.
    """
    reports = _reports(frame)
    partition_counts = Counter(row.topic for row in partitions(frame))

    def leader_in(topic: str) -> int:
        # If the topic does not exist, `max` avoids a division by zero, and `leader_of` raises the error.
        return leader_of(frame, topic, _java_hash(name) % max(1, partition_counts[topic]))

    if not partition_counts[TRANSACTIONS_TOPIC]:
        return leader_in(GROUPS_TOPIC)
    for_transaction = leader_in(TRANSACTIONS_TOPIC)
    if any(name in report.transactional_ids for report in reports.values()):
        return for_transaction
    for_group = leader_in(GROUPS_TOPIC)
    # The name may still be a transactional id if its coordinator's list is missing or truncated.
    # That matters only if the two coordinators differ.
    lists_all_ids = for_transaction in reports and not reports[for_transaction].has_more_ids
    if for_group != for_transaction and not lists_all_ids:
        raise LookupError(
            f"{frame.names(for_transaction)} does not report whether {name!r} is a transactional id"
        )
    return for_group


def _java_hash(text: str) -> int:
    """Return Kafka's `Utils.abs(text.hashCode())`. Java hashes UTF-16 code units, in 32 bits."""
    value = 0
    for (unit,) in struct.iter_unpack(">H", text.encode("utf-16-be", "replace")):
        value = (31 * value + unit) % (1 << 32)
    # The absolute value of the signed number. Kafka maps -2**31, which has none, to 0.
    return min(value, (1 << 32) - value) % (1 << 31)
