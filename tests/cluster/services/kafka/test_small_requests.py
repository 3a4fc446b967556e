"""Which Produce requests the event loop of a gateway decodes itself, and which go to a thread."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from kafka.protocol.producer import ProduceRequest

from cluster.services.kafka.placement import Placement
from cluster.services.kafka.records import Records
from cluster.services.kafka.server import _Produced
from cluster.services.kafka.topics import TopicCatalog, Topics
from cluster.services.kafka.wire import framed
from node.dlog.catalog import LogSpec, Partition
from tests.cluster.services.kafka.batches import plain


@pytest.mark.parametrize(
    ("topic", "partition", "batch", "needs_thread"),
    [
        ("log", 0, {}, False),
        ("log", 0, {"value": bytes(5_000)}, True),
        ("log", 0, {"value": bytes(5_000), "codec": 1}, True),
        ("log", 1, {}, True),
        ("unknown", 0, {}, True),
    ],
)
def test_only_a_small_uncompressed_request_for_a_known_partition_needs_no_thread(
    topic, partition, batch, needs_thread
):
    admin = Mock()
    topics = Topics(admin, SimpleNamespace(node=1), Mock())
    topics.catalog = TopicCatalog(by_name={"log": LogSpec("log", (Partition(0, 0, 1),))})
    decoded_by = []
    records = Records(
        admin,
        topics,
        Placement(admin, topics),
        Mock(),
        lambda _: decoded_by.append(threading.get_ident()),
    )
    parts = [{"index": partition, "records": plain(**batch)}]
    fields = {"acks": -1, "topic_data": [{"name": topic, "partition_data": parts}]}
    frame = framed(ProduceRequest, 8, 1, fields)[4:]
    with ThreadPoolExecutor(1) as threads:
        asyncio.run(_Produced(records, Mock(), Mock(), threads).begin(frame, 0, in_part=False))
    assert [thread != threading.get_ident() for thread in decoded_by] == [needs_thread]
