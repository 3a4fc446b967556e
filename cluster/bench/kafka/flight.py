"""The parts `flight` and `copies`: Arrow Flight beside the real Kafka's consumer, and the bytes that Arrow copies.

Both clusters run at once, with the same records, and the readers take turns. Nobody writes meanwhile.
"""

import secrets
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyarrow import flight

from cluster.bench.children import ChildError
from cluster.bench.clusters import launched
from cluster.bench.dlog.stage import TIMEOUT_S, staged
from cluster.bench.harness import Row, Say, by_turns, with_rounds
from cluster.bench.kafka import client, workloads
from cluster.bench.kafka.real import WARM_UP_TURNS, unproxied_kafka
from cluster.client.dlog.producer import Producer
from cluster.common.exits import OperationFailedError
from node.dlog.records import Record, pack
from node.limits import KIB

COPIED_RECORDS: Final = 10_000
_FLUSHED_RECORDS: Final = 20_000
"""So many fit into the producer's queue."""

Reading = tuple[int, int, float]
"""The number of records, the bytes of their values, and the seconds without those for connecting."""


def read_rates(directory: Path, partitions: int, count: int, rounds: int, say: Say) -> list[Row]:
    """Return one row for each way to read `count` records of 1 KiB."""
    settings = {"kafka": True, "kafka_port": 0, "flight": True, "flight_port": 0}
    with (
        unproxied_kafka(directory) as (_, servers),
        launched(directory, 3, None, **settings) as cluster,
    ):
        theirs, ours = (_filled(x, partitions, count) for x in (servers, cluster.kafka_bootstrap()))
        readers: dict[str, Callable[[], Reading]] = {
            "Kafka": partial(client.consume, theirs.servers, count, theirs.name),
            "raftdeck, Flight": partial(_stream, cluster.flight_url(), ours.name),
            "raftdeck, Kafka's API": partial(client.consume, ours.servers, count, ours.name),
        }
        sides = {who: partial(_rate, who, read, count) for who, read in readers.items()}
        by_turns(sides, WARM_UP_TURNS)
        rates = by_turns(sides, rounds, say, "{:,.0f}".format)
    shared = {"section": "flight", "partitions": partitions, "records": count}
    return [{**shared, "who": who, **with_rounds("read_per_s", own)} for who, own in rates.items()]


@client.reported()
def _filled(servers: str, partitions: int, count: int) -> workloads.Topic:
    topic, errors = workloads.create_topic(servers, partitions, {}), list[object]()
    failing = {"delivery.report.only.error": True, "on_delivery": lambda x, _: errors.append(x)}
    producer = topic.producer({"enable.idempotence": True, **failing})
    for first in range(0, count, _FLUSHED_RECORDS):
        for number in range(first, min(count, first + _FLUSHED_RECORDS)):
            producer.produce(
                topic.name, secrets.token_bytes(KIB), None, number * partitions // count
            )
        if producer.flush(TIMEOUT_S) or errors:
            raise ChildError(f"confluent-kafka: a record was not written: {errors or 'timed out'}")
    return topic


def _stream(url: str, log: str) -> Reading:
    found = size = 0
    try:
        with flight.connect(url) as connection:
            described = connection.get_flight_info(flight.FlightDescriptor.for_path(log))
            began = time.monotonic()
            for chunk in connection.do_get(described.endpoints[0].ticket):
                found += len(chunk.data)
                size += pc.sum(pc.binary_length(chunk.data["value"])).as_py()
            return found, size, time.monotonic() - began
    except pa.ArrowException as error:
        raise ChildError(f"Flight: {error}") from None


def _rate(who: str, read: Callable[[], Reading], count: int) -> float:
    found, size, seconds = read()
    if (found, size) != (count, count * KIB):
        text = f"{count:,} records of 1 KiB were written, and {found:,} with {size:,} bytes read"
        raise OperationFailedError(f"a wrong result of {who}: {text}")
    return count / seconds


def copies(directory: Path) -> list[Row]:
    """Return what Arrow allocates to get the same records from each format. This does not depend on the machine."""
    records = [Record(secrets.token_bytes(KIB), b"%08d" % n) for n in range(COPIED_RECORDS)]
    with staged(directory, 1, flight=True, flight_port=0) as (cluster, admin):
        admin.create("copied")
        with Producer(admin.endpoints, "copied") as producer:
            producer.send_many(records)
            producer.flush()
        with flight.connect(cluster.flight_url()) as connection:
            table, received = _allocated(connection.do_get(flight.Ticket("copied")).read_all)
    stream, parquet = pa.BufferOutputStream(), pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    pq.write_table(table, parquet, compression="none")
    allocated = {
        "Flight": received,
        "IPC": _allocated(pa.ipc.open_stream(stream.getvalue()).read_all)[1],
        "Parquet": _allocated(pq.ParquetFile(parquet.getvalue()).read)[1],
    }
    sizes = {"arrow_bytes": table.nbytes, "row_bytes": len(pack(records))}
    return [
        {"section": "copies", "who": who, "allocated_bytes": size, **sizes}
        for who, size in allocated.items()
    ]


def _allocated(read: Callable[[], pa.Table]) -> tuple[pa.Table, int]:
    """Return a table, and the bytes that it holds in Arrow's own memory."""
    before = pa.total_allocated_bytes()
    table = read()
    if len(table) != COPIED_RECORDS:
        raise OperationFailedError(f"a wrong result: {len(table):,} of {COPIED_RECORDS:,} records")
    return table, pa.total_allocated_bytes() - before
