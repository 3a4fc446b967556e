"""Numbered JSON records, and how tests write, archive and query them."""

import contextlib
import json
import subprocess
import sys

import pyarrow as pa
from raftdeck import Consumer, Record

from cluster.services.sql.catalog import DIRECTORY
from cluster.services.sql.main import Work
from tests.support.dlog import WAIT_S, write

WORDS = ("hot pizza", "cold soup", "pizza, not hot")


def orders(start, stop):
    values = {n: json.dumps({"n": n, "dish": WORDS[n % 3]}) for n in range(start, stop)}
    return [Record(x.encode(), b"k%d" % (n % 7), 1_000 + 100 * n) for n, x in values.items()]


def numbers(warehouse, table="log", where="true"):
    return warehouse.sql(f"SELECT n FROM {table} WHERE {where} ORDER BY n")["n"].to_pylist()


def drain(work):
    while work.turn():
        pass


def catch_up(cluster, admin):
    """Run a new archiver, which may have problems."""
    with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, [].append)) as work:
        drain(work)


def rows_of(table):
    """Text compares NaN as equal, and holds nanoseconds."""
    texts = [x if x.type == pa.null() else x.cast(pa.string()) for x in table.columns]
    rows = sorted(zip(*(x.to_pylist() for x in texts), strict=True), key=repr)
    return table.schema.names, table.schema.types, rows


def assert_equal(warehouse, name, query):
    assert rows_of(warehouse.sql(f"SELECT * FROM {name}")) == rows_of(warehouse.sql(query)), query


def records_of(admin, name):
    with Consumer(admin.endpoints, name, follow=False, timeout=WAIT_S) as consumer:
        return [(entry.key, entry.value and json.loads(entry.value)) for entry in consumer]


def write_values(admin, *values):
    write(admin, [Record(json.dumps(x).encode(), b"") for x in values])


def warned(warehouse, table):
    warehouse.sql(f"SELECT * FROM {table}")
    return "\n".join(warehouse.warnings)


def on_nodes(admin):
    return sum(map(len, admin.offsets("log").values()))


def halted_archiver(cluster, step, timeout_s=None):
    """Run an archiver that kills itself at a step. Return the name of that step, or "" if it has finished."""
    command = [sys.executable, "-m", f"{__package__}.halted_archiver", cluster.run_dir, str(step)]
    done = subprocess.run(command, stdout=subprocess.PIPE, timeout=timeout_s, check=False)
    assert done.returncode == (-9 if done.stdout else 0)
    return done.stdout.decode().strip()
