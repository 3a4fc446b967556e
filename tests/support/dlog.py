"""Clusters with distributed logs, and records to write and read."""

import secrets
from contextlib import contextmanager

from raftdeck import (
    Admin,
    ClusterSpec,
    Consumer,
    LocalCluster,
    Producer,
    Record,
)

from wal import SyncPolicy

WAIT_S = 60
SMALL = SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=1 << 18)


@contextmanager
def launched(directory, nodes=3, **settings):
    spec = ClusterSpec(
        f"dlog-{secrets.token_hex(2)}", directory / "data", nodes, wal=SMALL, **settings
    )
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
        cluster.wait_ready(WAIT_S)
        yield cluster, admin


def leaders(admin, name):
    return [report.now.sequencer for report in admin.describe(name).values()]


def settled_leaders(cluster, admin, name):
    """Return the leaders of a log's partitions, when they are the preferred ones."""
    spec = cluster.spec
    groups = [spec.groups + x.id % spec.dlog_groups for x in admin.log(name).partitions]
    preferred = [1 + group % spec.nodes for group in groups]
    cluster.wait_for(lambda _: leaders(admin, name) == preferred, WAIT_S)
    return preferred


def numbered(start, stop, size=0):
    return [Record((b"%d" % n).ljust(size), b"key %d" % (n % 7)) for n in range(start, stop)]


def write(admin, records, name="log", timeout=WAIT_S, partition=None):
    with Producer(admin.endpoints, name, timeout=timeout) as producer:
        producer.send_many(records, partition)


def read(admin, name="log", **options):
    with Consumer(admin.endpoints, name, follow=False, timeout=WAIT_S, **options) as consumer:
        return [int(entry.value or 0) for entry in consumer]
