"""Steps with views, the archiver's process, and Avro records with schemas of the registry."""

import io
import json
from contextlib import suppress

import fastavro
import psutil
from raftdeck import Record

from cluster.services.sql.catalog import DIRECTORY, LOCK
from tests.cluster.walk import log_steps, ports, sql_checks
from tests.cluster.walk.desk import TIMEOUT_S
from tests.support.waiting import wait_until

VIEWS_MAX = 3
"""Of one log."""
FIELDS = [{"name": "text", "type": "string"}, {"name": "n", "type": "long"}]


def viewable_logs(desk):
    """On fewer than three nodes, the logs of a view would get fewer copies than the disasters assume."""
    logs = log_steps.archivable_logs(desk) if len(desk.members) >= 3 else []
    return [x for x in logs if len(x.views) < VIEWS_MAX]


def viewed_logs(desk):
    return [x for x in log_steps.all_logs(desk) if x.views]


def create_view(desk, rng):
    log = rng.choice(viewable_logs(desk))
    kind = rng.choice([x for x in sql_checks.QUERIES if x not in log.views.values()])
    name, query = f"{log.name}_{kind}", sql_checks.QUERIES[kind][0].format(log.name)
    desk.settle()
    if kind == "sums":
        desk.abort_open_transaction()
        send_avro(desk, rng, log)
    desk.call("view", "create", name, "--sql", query, "--timeout", TIMEOUT_S)
    log.views[name] = kind
    with desk.admin() as admin:
        desk.model.partition_ids |= admin.catalog().partition_ids
    sql_checks.judge_views(desk)


def remove_view(desk, rng):
    log = rng.choice(viewed_logs(desk))
    log_steps.remove_view(desk, log, rng.choice(list(log.views)))


def register_schema(desk):
    """Each version has one more field."""
    count = len(desk.model.schemas)
    added = [{"name": f"extra{n}", "type": "int", "default": n} for n in range(count)]
    schema = {"type": "record", "name": "Walk", "fields": FIELDS + added}
    path = f"/subjects/{sql_checks.SUBJECT}/versions"
    number = ports.registry(desk, "POST", path, {"schema": json.dumps(schema)})["id"]
    desk.note(f"  version {count + 1} of the schema has the id {number}")
    desk.model.schemas.append((number, schema))


def send_avro(desk, rng, log):
    if not desk.model.schemas or rng.random() < 0.5:
        register_schema(desk)
    written = {}
    for _ in range(rng.choice([1, 20])):
        number, schema = rng.choice(desk.model.schemas)
        fields = {"text": rng.randbytes(8).hex(), "n": rng.randrange(-1 << 54, 1 << 54)}
        fastavro.schemaless_writer(sink := io.BytesIO(), schema, fields)
        written[b"\0" + number.to_bytes(4) + sink.getvalue()] = fields
    log_steps.send(desk, log, [Record(x, b"k%d" % rng.randrange(20)) for x in written])
    for record in log.records.values():
        record.fields = written.get(record.value, record.fields)


def produce_avro(desk, rng):
    send_avro(desk, rng, rng.choice(log_steps.all_logs(desk)))


def archivers_of(desk):
    """The supervisor's children are forks, so only the open lock tells which one is the archiver."""
    lock, found = (str(desk.data / DIRECTORY / LOCK), "a"), []
    for child in psutil.Process(desk.cluster.supervisor_pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if lock in [(x.path, x.mode) for x in child.open_files()]:
                found.append(child)
    return found


def disturb_archiver(desk, rng):
    """The archiver is frozen while records arrive, and then thawed or killed."""
    desk.settle()
    assert wait_until(lambda: archivers_of(desk), TIMEOUT_S), "no archiver runs"
    (archiver,) = archivers_of(desk)
    log_steps.produce(desk, rng)
    archiver.suspend()
    try:
        desk.note("  the archiver is frozen")
        log_steps.produce(desk, rng)
        sql_checks.judge_views(desk)
    finally:
        rng.choice([archiver.resume, archiver.kill])()


def touch_own_logs(desk, rng):
    """A careless operator treats the logs of a view like any other. Each command must be refused."""
    name = rng.choice(list(rng.choice(viewed_logs(desk)).views))
    state, either = f"{name}.state", rng.choice([name, f"{name}.state"])
    commands = [
        ("alter", state, "--retain-s", 1),
        ("trim", state, "--keep", 0),
        ("produce", either, "mine"),
        ("rm", either, "--yes"),
    ]
    desk.call("dlog", *rng.choice(commands), "--timeout", TIMEOUT_S, codes=(2,))
