"""A real Kafka as the target of the cluster's own load (`cluster.emulator.load.live.Target`).

Theory of operation. Every put is a record of one partition, sent with `acks=all` and one request at a time, so the
acknowledged offsets only rise (`cluster.emulator.load.offsets`). `read` appends a marker to learn the end of the log, because
the high watermark may lag after an election. So no consumer is needed, and retention does not count as a loss.
"""

import contextlib
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from kafka import KafkaAdminClient, KafkaProducer
from kafka.errors import KafkaError, TopicAlreadyExistsError

from cluster.client.types import DefiniteError, IndefiniteError
from cluster.emulator.load.offsets import AcknowledgedRecords
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome

TOPIC: Final = "raftdeck-load"
REQUEST_MS: Final = 3_000
DELIVERY_MS: Final = 60_000
"""A put is repeated for this long. Kafka needs 9 s to fence a broker."""
_RECORD_BYTES_MAX: Final = 8 << 20
_CONFIG: Final = {
    "retention.bytes": str(128 << 20),
    "segment.bytes": str(64 << 20),
    "max.message.bytes": str(_RECORD_BYTES_MAX),
}


class KafkaTarget:
    """Makes a Kafka topic look like a key-value store to the load. Any thread may call it.

    A key's version is the number of its acknowledged records that were not lost.
    """

    def __init__(self, servers: str) -> None:
        """`servers` are Kafka's bootstrap servers."""
        self._servers = servers
        self._producer: Any = None
        """Connected by the first `read`, which the load calls before its first put."""
        self._answers = ThreadPoolExecutor(1)
        """Completes the futures of puts. That starts the next put, which may block, so it needs its own thread."""
        self._records = AcknowledgedRecords()

    def put_nowait(self, key: bytes, value: bytes, _timeout: float, /) -> Future[Outcome]:
        """Send a put as a record, and return its future, which completes on the thread of `_answers`."""
        done: Future[Outcome] = Future()
        try:
            sent = self._producer.send(TOPIC, value, key, partition=0)
        except KafkaError as error:  # nothing was sent, so the put has definitely failed
            self._answers.submit(done.set_exception, DefiniteError(f"Kafka: {error}"))
            return done

        def on_ack(metadata: Any) -> None:
            self._answers.submit(self._acked, done, key, metadata.offset)

        def on_error(error: Exception) -> None:
            self._answers.submit(done.set_exception, IndefiniteError(f"Kafka: {error}"))

        sent.add_callback(on_ack)
        sent.add_errback(on_error)
        return done

    def read(self, keys: Sequence[bytes], /) -> list[KeyValue | None]:
        """Return the keys, with versions that count the acknowledged records which Kafka still has.

        An empty marker record finds the end of the log; records beyond that end are lost. Their keys are unknown, so
        only the sum of the versions is exact. A put with an unknown outcome is not counted.
        """
        try:
            self._producer = self._producer or self._connect()
            marker = self._producer.send(TOPIC, b"", partition=0)
            end = marker.get(2 * DELIVERY_MS / 1000).offset
        except KafkaError as error:
            raise IndefiniteError(f"Kafka: {error}") from None
        # Only the thread of `_answers` may use `_records`. The dict maps the only partition to its end.
        return self._answers.submit(self._records.read, keys, {0: end}).result()

    def close(self) -> None:
        """Disconnect at once, without waiting for unsent records."""
        if self._producer is not None:
            with contextlib.suppress(KafkaError):  # raised if the producer has unsent records
                self._producer.close(0)
        self._answers.shutdown()

    def _connect(self) -> Any:
        """Create the load's topic unless it exists, and return a producer."""
        common = {"bootstrap_servers": self._servers, "request_timeout_ms": REQUEST_MS}
        with (
            contextlib.closing(KafkaAdminClient(**common)) as admin,
            contextlib.suppress(TopicAlreadyExistsError),
        ):
            admin.create_topics({TOPIC: {"num_partitions": 1, "configs": _CONFIG}})
        return KafkaProducer(
            **common,
            acks="all",
            enable_idempotence=False,
            max_in_flight_requests_per_connection=1,  # so that acknowledged offsets only rise
            delivery_timeout_ms=DELIVERY_MS,
            max_block_ms=REQUEST_MS,
            reconnect_backoff_max_ms=500,
            batch_size=1 << 20,
            max_request_size=_RECORD_BYTES_MAX,
        )

    def _acked(self, done: Future[Outcome], key: bytes, offset: int) -> None:
        """Count a record that partition 0 has acknowledged, and complete the future of its put."""
        done.set_result(self._records.add(key, 0, offset))
