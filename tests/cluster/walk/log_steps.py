"""Steps that change logs: their records, settings, groups and archives."""

from contextlib import suppress

from raftdeck import ClientError, Producer, Record, Replication

from tests.cluster.walk import checks, ports
from tests.cluster.walk.desk import TIMEOUT_S
from tests.cluster.walk.model import Log


class GiveUpError(Exception):
    """Leaves a transaction without a commit."""


def all_logs(desk):
    return list(desk.model.logs.values())


def plain_logs(desk):
    return [x for x in all_logs(desk) if not x.archived and not x.compact]


def compacted_logs(desk):
    return [x for x in all_logs(desk) if x.compact]


def archivable_logs(desk):
    return [x for x in all_logs(desk) if not x.expires and not x.compact]


def new_records(rng):
    size = rng.choice([8, 8, 100, 4000])
    return [
        Record(b'{"text":"%s"}' % rng.randbytes(size).hex().encode(), b"k%d" % rng.randrange(20))
        for _ in range(rng.choice([1, 10, 60]))
    ]


def note_written(desk, log, records, receipt, *, in_transaction=False):
    is_durable = in_transaction or not desk.model.durable
    desk.note(f"  {len(records)} records in {log.name}, first at {tuple(receipt.result())}")
    for place, record in sorted(zip(receipt.outcomes(), records, strict=True), key=lambda x: x[0]):
        log.append(tuple(place), record.key, record.value, is_durable=is_durable)


def send_in_transaction(desk, producer, log, records):
    note_written(desk, log, records, producer.send_many(log.name, records), in_transaction=True)


def send(desk, log, records):
    with Producer(desk.cluster.endpoints(), log.name, timeout=TIMEOUT_S) as producer:
        note_written(desk, log, records, producer.send_many(records))


def create(desk, log, copysets="partition"):
    desk.note(f"  create {log} with copysets by {copysets}")
    replication = Replication(3, 2, log.read_quorum, copysets)
    with desk.admin() as admin:
        spec = admin.create(log.name, log.partitions, replication=replication, compact=log.compact)
    desk.model.partition_ids |= {x.id for x in spec.partitions}
    desk.model.logs[log.name] = log


def remove_view(desk, log, name):
    desk.call("view", "rm", name, "--yes", "--timeout", TIMEOUT_S)
    del log.views[name]


def remove(desk, log):
    for name in list(log.views):
        remove_view(desk, log, name)
    desk.call("dlog", "rm", log.name, "--yes", "--timeout", TIMEOUT_S)
    del desk.model.logs[log.name]


def create_log(desk, rng):
    """Names come again, so a new log can meet what a removed one has left."""
    name = rng.choice([x for x in ("orders", "clicks", "prices") if x not in desk.model.logs])
    log = Log(name, rng.choice([1, 1, 2, 4, 16]), rng.choice([1, 3]), compact=name == "prices")
    create(desk, log, rng.choice(["partition", "partition", "record"]))
    send(desk, log, new_records(rng))


def remove_log(desk, rng):
    remove(desk, rng.choice(all_logs(desk)))


def produce(desk, rng):
    for log in all_logs(desk):
        send(desk, log, new_records(rng))


def commit_transaction(desk, rng):
    batches = [(log, new_records(rng)) for log in all_logs(desk)]
    with desk.transactional_producer() as producer, producer.transaction():
        for log, records in batches:
            send_in_transaction(desk, producer, log, records)


def abort_transaction(desk, rng):
    with desk.transactional_producer() as producer, suppress(GiveUpError), producer.transaction():
        for log in all_logs(desk):
            producer.send_many(log.name, new_records(rng)).result()
        raise GiveUpError


def abandon_transaction(desk, rng):
    """The producer goes away. Its transaction stays open until a step needs to read."""
    producer = desk.transactional_producer()
    try:
        with producer.transaction():
            for log in all_logs(desk):
                producer.send_many(log.name, new_records(rng)).result()
            producer.close()
            desk.model.has_open_transaction = True
            raise GiveUpError
    except GiveUpError, ClientError:  # a closed producer cannot abort
        if not desk.model.has_open_transaction:
            raise


def consume_in_group(desk, rng):
    """Read what is new, and commit the offsets alone or in a transaction with new records."""
    log, target = rng.choice(all_logs(desk)), rng.choice(all_logs(desk))
    desk.settle()
    desk.abort_open_transaction()
    with checks.group_of(desk, log) as consumer:
        rows = checks.read_to_end(consumer)
        desk.note(f"  the group reads {len(rows)} records of {log.name}")
        log.compare("group", rows)
        if rng.random() < 0.5:
            consumer.commit()
        else:
            records = new_records(rng)
            with desk.transactional_producer() as producer, producer.transaction(consumer):
                send_in_transaction(desk, producer, target, records)
    log.commit(place for place, _ in rows)


def trim_log(desk, rng):
    log = rng.choice(plain_logs(desk))
    partition, offset = rng.choice(list(log.records) or [(0, 0)])
    desk.abort_open_transaction()
    desk.insist("dlog", "trim", log.name, "-p", partition, "--before", offset)
    log.trim(partition, offset)


def compact_log(desk, rng):
    desk.settle()
    desk.abort_open_transaction()
    desk.insist("dlog", "compact", rng.choice(compacted_logs(desk)).name)


def seal_log(desk, rng):
    desk.insist("dlog", "seal", rng.choice(all_logs(desk)).name)


def toggle_retention(desk, rng):
    log = rng.choice([x for x in all_logs(desk) if x.expires] or plain_logs(desk))
    log.apply_settings()
    log.retain_s, log.retain_bytes = (0, 0) if log.expires else rng.choice([(1, 0), (0, 100)])
    if "kafka" in desk.plan.features and not desk.absent and not desk.obstacle:
        desk.note(f"  through Kafka: {log.name} keeps {log.retain_s} s, {log.retain_bytes} bytes")
        ports.set_kafka_retention(desk, log)
    else:
        limits = ("--retain-s", log.retain_s, "--retain-bytes", log.retain_bytes)
        desk.insist("dlog", "alter", log.name, *limits)


def archive_log(desk, rng):
    """Begin to archive a log, or change whether the archiver trims it."""
    log = rng.choice(archivable_logs(desk))
    desk.settle()
    desk.abort_open_transaction()
    log.apply_settings()
    log.archived, log.archiver_trims = True, not log.archiver_trims
    trims = "--trim" if log.archiver_trims else "--no-trim"
    desk.insist("archive", "add", log.name, trims, "--segment-s", 1)
