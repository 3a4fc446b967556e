"""Starts a restored cluster, and reads it as a consumer group."""

from contextlib import contextmanager

from cluster import Admin, GroupConsumer, LocalCluster
from cluster.spec import load_spec
from tests.support.dlog import WAIT_S


@contextmanager
def started(data):
    with LocalCluster.launch(load_spec(data)) as cluster:
        cluster.wait_ready(WAIT_S)
        with Admin(cluster.endpoints(), WAIT_S) as admin:
            yield cluster, admin


def consumed(admin, log="log", group="kitchen"):
    with GroupConsumer(admin.endpoints, log, group, follow=False, timeout=WAIT_S) as consumer:
        values = []
        while not consumer.has_ended:
            values += (entry.value for entry in consumer.poll())
        consumer.commit()
    return values
