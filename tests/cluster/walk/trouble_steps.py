"""Steps that hold raftdeck to its word while something is wrong: a fault, or a careless client."""

from contextlib import suppress

from raftdeck import DefiniteError, Producer, Range

from cluster.emulator.status.conditions import parse_conditions
from node.dlog.catalog import CATALOG_KEY
from node.kv.reserved import is_reserved
from tests.cluster.walk import checks, disaster_steps, key_steps, knob_steps, log_steps, power_steps
from tests.cluster.walk.desk import TIMEOUT_S
from tests.support.commands import call_raftdeck
from tests.support.waiting import wait_until

OBSTACLES = (
    ("disk", "stall"),
    ("disk", "stall"),
    ("net", "isolate"),
    ("net", "cut", "--messages", "Parcel"),
    ("net", "cut", "--messages", "Append"),
)
FAULTS = (
    *OBSTACLES,
    ("net", "mute", "--messages", "Parcel"),
    ("net", "deaf", "--messages", "Parcel"),
    ("net", "cut", "--messages", "AppendReply"),
    ("net", "loss", "--odds", 100, "--messages", "Parcel"),
    ("net", "jam", "--messages", "Parcel"),
    ("net", "jam", "--messages", "Append"),
    ("disk", "stall", "--on", "write"),
)
CUTS = ("isolate", "cut", "mute", "deaf")
"""The status must know of these at once. Other faults show only when a write meets them."""
NOTICE_S, WRITE_S = 2, 20
"""A write or a warning takes a second or two. The rest is for a busy machine."""


def fault_of(desk, rng, kinds):
    nodes = rng.sample(desk.members, min(rng.choice([1, 2, 4, 4]), len(desk.members)))
    return (*rng.choice(kinds), ",".join(map(str, sorted(nodes))), "--for", "3000s")


def repeat_obstructed_command(desk, rng):
    """A command meets a fault, and the operator repeats it. Once it has succeeded, the power fails."""
    steps = [key_steps.put_by_command, disaster_steps.save_backup]
    if log_steps.plain_logs(desk):
        steps += log_steps.trim_log, log_steps.toggle_retention, log_steps.seal_log
    if desk.model.durable:
        steps += [knob_steps.switch_syncs_on] * 2 * len(steps)
    desk.settle()
    key_steps.put_keys(desk, rng)
    log_steps.produce(desk, rng)
    desk.obstacle = fault_of(desk, rng, OBSTACLES)
    rng.choice(steps)(desk, rng)
    desk.obstacle = None
    power_steps.cut_power(desk, desk.members)
    checks.check_all(desk)


def write_while_healthy(desk, rng):
    """Under any fault, a key and a record are written, or the status denies `healthy=all`."""
    desk.settle()

    def is_unhealthy():
        return not parse_conditions("healthy=all")(desk.cluster.frame())

    log = rng.choice(log_steps.all_logs(desk))
    pair, records = (b"healthy", rng.randbytes(8)), log_steps.new_records(rng)
    with (
        desk.client() as client,
        Producer(desk.cluster.endpoints(), log.name, timeout=TIMEOUT_S) as producer,
    ):
        desk.call(*(fault := fault_of(desk, rng, FAULTS)))
        has_promised = fault[1] in CUTS and not wait_until(is_unhealthy, NOTICE_S)
        receipt, put = producer.send_many(records), client.put_nowait(*pair)

        def is_truthful():
            is_written = all(x.done() for x in (put, *receipt.futures))
            return is_written or (not has_promised and is_unhealthy())

        assert wait_until(is_truthful, WRITE_S), (
            f"healthy=all holds, but {'a record' if put.done() else 'a key'} cannot be written"
        )
        desk.call("node", "heal", "all")
        log_steps.note_written(desk, log, records, receipt)
        put.result()
    desk.model.write([pair])


def own_items(client):
    return [x for x in client.scan(Range(b"/", b"0")) if is_reserved(x.key)]


def touch_own_keys(desk, rng):
    """A careless program deletes or overwrites every key that a scan shows it. No log may suffer."""
    with desk.client() as client:
        change = rng.choice(
            [
                lambda x: client.delete(x.key),
                lambda x: client.put(x.key, b"mine"),
                lambda x: client.cas(x.key, x.value, b""),
            ]
        )
        for item in own_items(client)[:50]:
            with suppress(DefiniteError, ValueError):
                change(item)
                desk.note(f"  a client has changed {item.key}")
    checks.check_all(desk)


def lose_catalog(desk, rng):
    """An operator destroys the catalog by name, and work goes on. The stored records are not forgotten in silence."""
    log_steps.produce(desk, rng)
    desk.settle()
    desk.abort_open_transaction()
    with desk.client() as client:
        (saved := desk.home / "catalog").write_bytes(client.get(CATALOG_KEY).item.value)
    key, timeout = CATALOG_KEY.decode(), ("--timeout", TIMEOUT_S)
    desk.call("kv", *rng.choice([("del", key), ("del", key), ("put", key, "mine")]), *timeout)
    if rng.random() < 0.3:
        desk.call("node", "restart", "all")
    desk.call("dlog", "produce", "newcomer", "value", "--timeout", 5, codes=(0, 1, 2, 6))
    backup = desk.home / f"{rng.getrandbits(32):08x}.backup"
    if desk.succeeds("snapshot", "save", backup, "--accept-loss", *timeout):
        told = desk.call("snapshot", "status", backup, codes=(1,))
        assert "not kept" in told, "the backup names no loss"
    desk.retry("the warning about the catalog", lambda: expect_warning(desk), AssertionError)
    desk.call("kv", "put", key, "--file", saved, *timeout)
    checks.check_all(desk)


def expect_warning(desk):
    done = call_raftdeck("status")
    assert "catalog" in done.stdout + done.stderr, "the status does not mention the catalog"
