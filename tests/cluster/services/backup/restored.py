"""Runs the commands for backups, damages files, and starts and reads a restored cluster."""

import json
from contextlib import contextmanager

from raftdeck import Admin, GroupConsumer, LocalCluster

from cluster.emulator.spec import load_spec
from tests.support.commands import call_raftdeck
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


def flip(path, needle=None):
    content = bytearray(path.read_bytes())
    content[content.index(needle) if needle else len(content) // 2] ^= 1
    path.write_bytes(content)


def ask(*words, code=0):
    found, out, error = call_raftdeck(*words, "--json")
    assert found == code, out + error
    return json.loads(out)
