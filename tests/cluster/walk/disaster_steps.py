"""Steps that meet a disaster with what the manual advises: lost nodes, damaged files and full disks."""

import copy
import json
import math
import shutil
from contextlib import suppress

from raftdeck import FOLLOWER, ClientError, Producer, Record

from tests.cluster.walk import (
    checks,
    disk,
    key_steps,
    knob_steps,
    log_steps,
    node_steps,
    power_steps,
)
from tests.cluster.walk.desk import TIMEOUT_S
from tests.cluster.walk.model import UNACKNOWLEDGED, Log
from tests.support.waiting import wait_until

HEAP_VALUES, HEAP_VALUE_BYTES = 400, 100_000
"""Three copies take 120 MB, so deleting them frees almost twice the reserve of 64 MiB."""


def save_backup(desk, rng):
    """A backup has all that the cluster serves, synced or not. Only a restore compares it exactly."""
    path = desk.home / f"{rng.getrandbits(32):08x}.backup"
    desk.insist("snapshot", "save", path)
    summary = json.loads(desk.call("snapshot", "status", path, "--json"))
    losses = [x["text"] for x in summary["not_kept"] if x["kind"] != "transaction"]
    assert not losses, f"the backup has not kept: {losses}"
    counts = {x["name"]: x["records"] + x["archived_rows"] for x in summary["logs"]}
    expected = {*desk.model.logs, *(x.name for x in desk.model.view_logs())}
    assert counts.keys() == expected, f"the backup has the logs {list(counts)}"
    for log in log_steps.all_logs(desk):
        count, served = counts[log.name], len(log.required("query"))
        assert count >= served, f"the backup has {count} of the {served} records of {log.name}"
    desk.backup = path, copy.deepcopy(desk.model)


def restore_backup(desk, rng):
    path, model = desk.backup
    checks.stop_and_check_files(desk)
    shutil.rmtree(desk.data)
    nodes = rng.choice([3, 3, 4])
    desk.call("snapshot", "restore", path, "--data", desk.data, "--nodes", nodes)
    desk.model = copy.deepcopy(model)
    start_new_cluster(desk, nodes)
    checks.check_all(desk)


def start_new_cluster(desk, nodes):
    desk.members = list(range(1, nodes + 1))
    desk.up()


def stop_with_fresh_value(desk, rng):
    """Write a value as a key and as a record, and stop. Damage to it hits data that is in use."""
    value = rng.randbytes(12).hex().encode()
    desk.settle()
    key_steps.put(desk, [(b"fresh", value)])
    for log in log_steps.all_logs(desk):
        if not log.expires and not log.archiver_trims:
            log_steps.send(desk, log, [Record(value, b"fresh")])
    checks.check_all(desk)
    checks.stop_and_check_files(desk)
    return value


def damage(desk, node, store, value):
    """Tell whether it worked: the value may be compressed, or the node may have no copy of it."""
    files = disk.damage(desk.data / f"n{node}", store, value)
    desk.note(f"  damage to the {store} of n{node}: {files or 'the value is not there'}")
    return bool(files)


def recover_from_lost_majority(desk, rng):
    """Lose at most two nodes, so that one of each record's three copies survives."""
    value = stop_with_fresh_value(desk, rng)
    for node in rng.sample(desk.members, min(2, len(desk.members) - 1)):
        store = rng.choice(["wal", "dlog", None, None])
        if not (store and damage(desk, node, store, value)):
            desk.note(f"  n{node} loses its directory")
            shutil.rmtree(desk.data / f"n{node}")
    recover(desk)
    checks.check_all(desk)


def recover(desk):
    """Return what the command says that it has not kept."""
    report = json.loads(desk.call("recover", desk.data, "--yes", "--nodes", 3, "--json"))
    for log in log_steps.all_logs(desk):  # a survivor's retention may be outdated
        log.retain_s = log.retain_bytes = 0
    start_new_cluster(desk, 3)
    shutil.rmtree(f"{desk.data}.before-recovery")
    return report["not_kept"]


def recover_from_outdated_node(desk, rng):
    """The only survivor has missed the last writes. Each record must be there, or `recover` must name it."""
    knob_steps.switch_syncs_on(desk, rng)
    checks.check_all(desk)
    survivor = die_with_unacknowledged_record(desk, rng)
    shared = {log.name: set(log.records) for log in log_steps.all_logs(desk)}
    desk.model.stop_syncing()  # as far as the survivor is concerned
    key_steps.put_keys(desk, rng)
    log_steps.produce(desk, rng)
    checks.stop_and_check_files(desk)
    for node in desk.present:
        shutil.rmtree(desk.data / f"n{node}")
    desk.note(f"  only n{survivor} keeps its directory")
    durable, writes = desk.model.durable, desk.model.unsynced_writes
    losses = recover(desk)
    desk.model.durable, desk.model.unsynced_writes = durable, writes
    power_steps.adopt_keys(desk)
    for log in log_steps.all_logs(desk):
        named = {x for x in log.records if any(names(loss, log, x) for loss in losses)}
        log.adopt_records(*checks.read_with_spans(desk, log), named - shared[log.name])
    desk.model.note_sync()
    checks.check_all(desk)


def names(loss, log, place):
    is_in_partition = (loss.get("log"), loss.get("partition")) == (log.name, place[0])
    if loss["kind"] not in ("records", "tail") or not is_in_partition:
        return False
    return loss["start"] <= place[1] < (loss.get("end") or math.inf)


def die_with_unacknowledged_record(desk, rng):
    """Kill a node, most often the sequencer, while a record cannot reach the others. Return that node."""
    log = rng.choice(log_steps.all_logs(desk))
    partition = rng.choice(list(log.records) or [(0, 0)])[0]

    def state():
        return admin.describe(log.name, [partition])[partition].now

    with desk.admin() as admin, Producer(desk.cluster.endpoints(), log.name) as producer:
        desk.call("net", "cut", "all", "--messages", "Parcel", "--for", "3000s")
        producer.send_many([Record(UNACKNOWLEDGED, b"unacknowledged")], partition)
        wait_until(lambda: state().lag, 2)
        desk.absent = state().sequencer if rng.random() < 0.7 else rng.choice(desk.members)
        producer.abandon()
    desk.call("node", rng.choice(["kill", "stop"]), desk.absent)
    desk.call("net", "heal", "all")
    return desk.absent


def damage_log_file(desk, rng):
    """`check` must find the damage, and a new node must get all data."""
    node, store = rng.choice(desk.members), rng.choice(["wal", "dlog", "dlog"])
    is_damaged = damage(desk, node, store, stop_with_fresh_value(desk, rng))
    desk.call("check", desk.data, codes=(1 if is_damaged else 0,))
    desk.up("--most")
    node_steps.replace(desk, [node])
    checks.check_all(desk)


def damage_engine_file(desk, rng):
    """The node may rebuild its engine at once, or exit and rebuild it at its next start."""
    node, value = rng.choice(desk.members), stop_with_fresh_value(desk, rng)
    damage(desk, node, "engine", value)
    desk.up("--most")

    def read():
        if not desk.is_alive(node):
            desk.call("node", "start", node)
        with desk.client() as client:
            return list(client.scan(checks.USER_KEYS, 5, mode=FOLLOWER, node=node))

    items = desk.retry(f"a read from n{node}", read, ClientError)
    desk.model.compare_keys(f"the damaged n{node}", {x.key: x.value for x in items})


def fill_disk(desk, rng):
    """The disk fills up under much data. Deleting all keys, or all logs, must bring writes back."""
    desk.settle()
    heap = [rng.randbytes(HEAP_VALUE_BYTES) for _ in range(HEAP_VALUES)]
    kind = rng.choice(["logs"] if desk.knobs["engine"] == "ledger" else ["logs", "keys"])
    if kind == "keys":  # never with a ledger, which does not shrink
        key_steps.put(desk, [(b"heap/%d" % number, x) for number, x in enumerate(heap)])
    else:
        log_steps.create(desk, log := Log("heap"))
        log_steps.send(desk, log, [Record(x) for x in heap])
    desk.settle()
    free_bytes = rng.choice([0, 1 << 20, 20 << 20])
    if json.loads((desk.data / "CLUSTER.json").read_text())["wal"]["prepare"] != "recycle":
        free_bytes = 20 << 20  # such a log holds no space in advance, so deletes need the reserve
    if desk.disk.is_mount():
        desk.note(f"  another program leaves {free_bytes} bytes of the disk")
        with disk.filled(desk.disk, free_bytes):
            delete_on_full_disk(desk, rng, kind)
            await_writes(desk)
    else:
        desk.call("disk", "full", "all", "--bytes", free_bytes, "--for", "3000s")
        delete_on_full_disk(desk, rng, kind)
        desk.call("disk", "heal", "all")  # no delete ends the injected fault
        await_writes(desk)
    checks.check_all(desk)


def delete_on_full_disk(desk, rng, kind):
    if rng.random() < 0.5:
        power_steps.cut_power(desk, desk.members)
    with desk.client() as client, suppress(ClientError):  # `await_writes` writes the same again
        client.put(b"probe", b"fits", 2)
    if kind == "keys":
        key_steps.delete(desk, list(desk.model.keys))
    else:
        for log in log_steps.all_logs(desk):
            log_steps.remove(desk, log)


def await_writes(desk):
    def has_room():
        free_mib = shutil.disk_usage(desk.disk).free >> 20
        client.put(b"probe", b"fits")
        desk.note(f"  a put works with {free_mib} MiB free")

    with desk.client() as client:
        desk.retry("after the deletes, a put", has_room, ClientError)
    desk.model.write([(b"probe", b"fits")])
    desk.cluster.wait_for("healthy=all", TIMEOUT_S)
