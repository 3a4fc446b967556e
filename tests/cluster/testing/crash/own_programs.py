"""Programs that write raftdeck's own files in their working directory, and print what is acknowledged.

python -m tests.cluster.testing.crash.own_programs NAME [ARGUMENT...]
"""

import os
import random
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from wal import SyncPolicy, open_wal

TINY = SyncPolicy(segment_bytes=1 << 16, fill_step_bytes=1 << 14, spare_segments_max=2)
KEYS = 7
WAIT_S = 60


def value(number):
    return (b"%d " % number).ljust(8) + random.Random(number).randbytes(1_500).hex().encode()


def key(number):
    return b"key %d" % (number % KEYS)


def say(word, number=0):
    print(f"{word} {number}", flush=True)


def newest(printed, word):
    """Return the last number that was printed behind a word; -1 if there is none."""
    lines = [line.split() for line in printed.splitlines()]
    return max((int(line[1]) for line in lines if line[:1] == [word]), default=-1)


def plain_log(prepare, commit):
    policy = replace(TINY, prepare=prepare, commit=commit)
    for _ in range(2):
        with open_wal("new/log", policy) as log:
            for step in range(12):
                first = log.last_index + 1
                last = log.append_many(map(value, range(first, first + 4)))[-1]
                if step % 3 == 0:
                    log.flush()
                if step % 3 == 0 or commit != "buffered":
                    say("appended", last)
                if step % 4 == 3:
                    say("trimming", last - 5)
                    log.trim(last - 5)
                    if commit != "buffered":
                        say("trimmed", last - 5)
        say("appended", last)
        say("trimmed", last - 5)


def killed_plain_log():
    """Each life ends without a sync. The next one finds those records in the page cache, and appends behind them."""
    for life in range(5):
        if not (child := os.fork()):
            log = open_wal("new/log", replace(TINY, commit="buffered"))
            for _ in range(3 + life):
                log.append_many(map(value, range(log.last_index + 1, log.last_index + 5)))
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        with open_wal("new/log", TINY) as log:
            numbers = range(log.last_index + 1, log.last_index + 5)
            say("appended", log.append_many(map(value, numbers))[-1])


@contextmanager
def running(data, nodes=1, **settings):
    """Start the cluster of a data directory, or a new one."""
    from raftdeck import Admin, ClusterSpec, LocalCluster

    from cluster.emulator.spec import load_spec

    settings |= {"wal": TINY, "dlog_groups": 1}
    spec = load_spec(data) or ClusterSpec("own", data, nodes, **settings)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        with Admin(cluster.endpoints(), WAIT_S) as admin:
            yield cluster, admin


def first_start(nodes):
    with running(Path("new/data").absolute(), int(nodes)) as (_, admin):
        admin.map.put(key(0), value(0))
        say("put", 0)


def keys(engine, nodes):
    for life in range(2):
        with running(Path("data").absolute(), int(nodes), engine=engine) as (cluster, admin):
            for number in range(50 * life, 50 * life + 50):
                if number == 25:
                    cluster.node.kill("n1")
                    cluster.node.start("n1")
                admin.map.put(key(number), value(number))
                say("put", number)


def engine_in(directory, name, tell):
    from raftdeck import ClusterSpec

    from node.engines.directory import EngineDirectory

    config = ClusterSpec("own", directory, cluster_id="0" * 32, engine=name).node_config(
        1, directory
    )
    return EngineDirectory(replace(config, data_dir=directory), 0, tell)


def engine_lives(name):
    for life in range(3):
        disk = engine_in(Path.cwd(), name, lambda _: None)
        disk.trust()
        for number in range(4 * life, 4 * life + 4):
            disk.engine.put(key(number), value(number))
        say("closing", number)
        disk.close()


def send(admin, numbers, tell=say):
    from raftdeck import Producer, Record

    with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
        for number in numbers:
            producer.send_many([Record(value(number))])
            producer.flush()
            tell("sent", number)


def records(nodes):
    for life in range(2):
        with running(Path("data").absolute(), int(nodes)) as (_, admin):
            if not life:
                admin.create("log")
                say("created")
            for start in range(60 * life, 60 * life + 60, 20):
                send(admin, range(start, start + 20))
                offset = offsets_of(admin)[start + 12]
                say("trimming", start + 12)
                admin.trim("log", 0, offset)
                say("trimmed", start + 12)


def offsets_of(admin):
    """Return the offsets of the log's records by their numbers, and check their values."""
    from raftdeck import Consumer

    with Consumer(admin.endpoints, "log", follow=False, timeout=WAIT_S) as consumer:
        entries = [(int(entry.value[:8]), entry) for entry in consumer]
    assert all(entry.value == value(number) for number, entry in entries)
    assert len(dict(entries)) == len(entries)
    return {number: entry.offset for number, entry in entries}


def archive_all(cluster, admin):
    from cluster.services.sql.archiver import Archiver
    from cluster.services.sql.catalog import DIRECTORY
    from wal.common.system.sync import sync_path

    directory = cluster.spec.data_dir / DIRECTORY
    directory.mkdir(exist_ok=True)
    sync_path(directory.parent)
    archiver = Archiver(admin, directory)
    while any(archiver.step(log, table) for log, table in archiver.tables()):
        pass  # a step may change its table, so each round reads the tables again


def add_archive(admin):
    from cluster.services.sql.catalog import Catalog, Table, id_of

    table = Table("log", segment_s=0, trim=True, search=True)
    assert Catalog(admin).put_table(id_of(admin.log("log")), None, table)


def archive():
    with running(Path("data").absolute()) as (cluster, admin):
        for start in range(0, 20, 2):  # the eighth segment starts a merge
            send(admin, range(start, start + 2))
            archive_all(cluster, admin)


def command(*words):
    from tests.support.commands import call_raftdeck

    code, out, error = call_raftdeck(*words)
    assert code == 0, out + error
    say("done")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
