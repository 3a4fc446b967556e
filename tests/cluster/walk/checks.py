"""Reads everything that a cluster holds, and compares it with the model."""

import re
import time
from contextlib import suppress

from raftdeck import FOLLOWER, Consumer, GroupConsumer, Range, TrimmedError

from tests.cluster.walk import ports, sql_checks
from tests.cluster.walk.desk import TIMEOUT_S
from wal import OsFilesystem
from wal.policy import policy_of_text
from wal.tools.survey import recovered

USER_KEYS = Range(b"a", b"z")
"""The walk's keys begin with a letter, and raftdeck's own keys do not."""
COMMITS = {"naive": "record", "group": "group", "off": "buffered"}


def check_all(desk):
    desk.note("  compare with the model")
    desk.settle()
    desk.abort_open_transaction()
    members = sorted(part.node for part in desk.cluster.frame().nodes)
    assert members == desk.members, f"the members are {members}, not {desk.members}"
    check_knobs(desk)
    check_catalog(desk)
    check_keys(desk)
    for log in desk.model.logs.values():
        check_records(desk, log)
        if log.archived:
            check_archive(desk, log)
    if "sql" in desk.plan.features:
        sql_checks.check_sql(desk)


def check_knobs(desk):
    """The status shows what was accepted, and every node uses it, however it has started or joined."""
    knobs = desk.knobs
    wanted = COMMITS[knobs["sync"]], round(1000 * knobs["sync_ms"]), knobs["compression"]

    def compare():
        frame = desk.cluster.frame()
        for name in knobs.keys() - {"nodes", "load"}:  # the load may switch itself off
            shown = getattr(frame.knobs, name)
            if name == "regions":  # new members are named behind the regions
                assert shown.split(";")[0] == knobs[name].split(";")[0]
                continue
            assert shown == knobs[name], f"the knob {name} is {shown}, not {knobs[name]}"
        for part in frame.nodes:
            assert part.snapshot, f"n{part.node} has no status"
            wal, codec = part.snapshot.wal, part.snapshot.compression.codec
            used = policy_of_text(wal.policy).commit, wal.sync_delay_us, codec
            assert used == wanted, f"n{part.node} runs with {used}, not with {wanted}"
            set_ns, used_ns = (
                part.snapshot.election_timeout_set_ns,
                part.snapshot.election_timeout_ns,
            )
            assert set_ns == knobs["election_ms_min"] * 10**6, (
                f"n{part.node} has a timeout of {set_ns} ns"
            )
            assert knobs["stretch"] or used_ns == set_ns, f"n{part.node} stretches its timeout"
            engine = part.snapshot.map.engine
            use, machines = part.snapshot.hardware, frame.hardware
            assert (use and use.disk) or not machines.disk(part.node), f"n{part.node} has no disk"
            assert (use and use.sent) or not machines.card(part.node), f"n{part.node} has no card"
            assert engine == knobs["engine"], f"n{part.node} runs {engine}, not {knobs['engine']}"

    desk.retry(
        "the comparison of the knobs", compare, AssertionError
    )  # a thawed node gets them late
    check_answers(desk)


def check_answers(desk):
    """Only the mode `stale` and a loss of writes excuse a stale answer. The load's audit finds such a loss."""
    mode, load = desk.knobs["read_mode"], desk.cluster.frame().load
    if load and load.stale and mode != "stale":
        load = desk.cluster.wait_for(lambda x: not x.load.is_auditing, TIMEOUT_S).load
        assert load.lost or load.unchecked, f"{load.stale} reads of the mode {mode} were stale"


def check_keys(desk):
    with desk.client() as client:
        replicas = [list(client.scan(USER_KEYS, mode=FOLLOWER, node=x)) for x in desk.members]
    for node, items in zip(desk.members, replicas, strict=True):
        desk.model.compare_keys(f"n{node}", {x.key: x.value for x in items})
        assert items == replicas[0], f"n{node} has other revisions than n{desk.members[0]}"
    if "etcd" in desk.plan.features:
        desk.model.compare_keys("etcd's port", ports.etcd_keys(desk))


def check_catalog(desk):
    def settings(logs):
        return {x.name: (x.retain_s, x.retain_bytes, x.compact) for x in logs}

    with desk.admin() as admin:
        found = settings(admin.logs())
    expected = settings([*desk.model.logs.values(), *desk.model.view_logs()])
    assert found == expected, f"the logs and their settings are {found}, not {expected}"


def check_records(desk, log):
    log.compare("consumer", read_log(desk, log))
    if log.group_offsets:
        with group_of(desk, log) as consumer:
            log.compare("group", read_to_end(consumer))


def check_archive(desk, log):
    from raftdeck import Warehouse  # slow to import, and most walks have no archive

    with Warehouse(desk.cluster, threads=1, timeout=TIMEOUT_S) as warehouse:
        rows = warehouse.sql(f'SELECT partition, "offset", value FROM {log.name}').to_pylist()
    texts = [((x["partition"], x["offset"]), x["value"]) for x in rows]
    log.compare("query", [(place, log.stored_value(place, text)) for place, text in texts])


def stop_and_check_files(desk):
    spec = desk.cluster.spec
    desk.down()
    check_no_traceback(desk)
    used = {spec.groups + x % spec.dlog_groups for x in desk.model.partition_ids}
    for node in desk.members:
        stored = recovered(OsFilesystem(), str(desk.data / f"n{node}" / "wal")).groups
        unused = sorted(stored.keys() - used - {*range(spec.groups)})
        assert not unused, f"n{node} has Raft groups that no partition has used: {unused}"


def check_no_traceback(desk):
    for path in [*desk.data.glob("*.log"), *desk.data.glob("n*/node.log")]:
        found = re.search(r"Traceback .*\n(?: .*\n)*(.*)", path.read_text(errors="replace"))
        assert not found, f"a traceback in {path.relative_to(desk.data)}: {found[1]}"


def group_name(log):
    return f"{log.name}-readers"


def group_of(desk, log):
    options = {"follow": False, "session_s": TIMEOUT_S, "timeout": TIMEOUT_S}
    return GroupConsumer(desk.cluster.endpoints(), log.name, group_name(log), **options)


def read_log(desk, log):
    with Consumer(desk.cluster.endpoints(), log.name, follow=False, timeout=TIMEOUT_S) as consumer:
        return read_to_end(consumer)


def read_with_spans(desk, log):
    """Return the rows, and then the readable offsets, so that no trim in between looks like a loss."""
    rows = read_log(desk, log)
    with desk.admin() as admin:
        return rows, admin.offsets(log.name)


def read_to_end(consumer):
    rows, deadline = [], time.monotonic() + 2 * TIMEOUT_S
    while not consumer.has_ended:
        assert time.monotonic() < deadline, f"a consumer hangs after {len(rows)} records"
        with suppress(TrimmedError):  # the model decides whether the gap is allowed
            rows += [((x.partition, x.offset), x.value) for x in consumer.poll(0.1)]
    return rows
