"""Reduces an answer to what must be equal on both sides."""

from kafka.record.memory_records import MemoryRecords

from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from tests.cluster.services.comparison.kafka.calls import TIME_MS

_NAMES = {code: name for name, code in KAFKA_ERRORS.items()}
_OWN = {
    "throttle_time_ms", "error_message", "batch_index_error_message", "host", "port", "cluster_id", "controller_id",
    "topic_id", "group_id", "transactional_id", "member_id", "leader", "leader_epoch", "producer_id", "producer_epoch",
    "coordinator_epoch", "last_timestamp", "transaction_start_time_ms", "aborted_transactions",
}  # fmt: skip
"""Texts, addresses, times and identifiers. The stories test the identifiers by sending them back."""


def _time(time_ms):
    """The stories' own times are within a second of `TIME_MS`. Later ones come from a broker's clock."""
    return "now" if time_ms > TIME_MS + 1_000 else time_ms


def _records(part, offset):
    """Return the records that a consumer would deliver, each with its codec and its type of time."""
    aborts = {(x["producer_id"], x["first_offset"]) for x in part["aborted_transactions"] or ()}
    found, aborting = [], set()
    for batch in MemoryRecords(bytes(part["records"] or b"")):
        if (batch.producer_id, batch.base_offset) in aborts:
            aborting.add(batch.producer_id)
        if batch.is_control_batch:
            aborting.discard(batch.producer_id)
        elif batch.producer_id not in aborting:
            kind = batch.compression_type, batch.timestamp_type
            found += [
                repr((x.offset, _time(x.timestamp), x.key, x.value, x.headers, *kind))
                for x in batch
                if x.offset >= offset
            ]
    return found


def reduced(answer, offset=0):
    """Of a part that has failed, only the error counts. `offset` is that of a Fetch."""
    if isinstance(answer, list):
        return sorted((reduced(x, offset) for x in answer), key=repr)
    if not isinstance(answer, dict):
        return bytes(answer).hex() if isinstance(answer, bytes | bytearray | memoryview) else answer
    code = answer.get("error_code") or answer.get("partition_error_code")
    if code and "isr_nodes" not in answer:
        return _NAMES.get(code, code)
    found = {name: reduced(x, offset) for name, x in answer.items() if name not in _OWN}
    if "log_append_time_ms" in answer:  # for a duplicate, Kafka returns the batch's own time here
        found["log_append_time_ms"] = answer["log_append_time_ms"] > TIME_MS + 1_000
        found.pop("log_start_offset", None)
    if "timestamp" in answer:
        found["timestamp"] = _time(answer["timestamp"])
    found.pop("node_endpoints", None)  # the port gives these two hints only if it has them at once
    if "records" in answer:
        found["records"] = _records(answer, offset)
    return found
