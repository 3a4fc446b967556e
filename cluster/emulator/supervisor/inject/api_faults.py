"""The faults of etcd's leases and history, and of Kafka's consumer groups, transactions and partitions.

These belong to the whole cluster, so the supervisor acts on them itself, as a client.

`fault.given` holds the user's options. `fault.struck(n)` counts that the fault has taken effect n times, and
`fault.hold()` answers the user's request and waits until the fault is over. A *gateway* serves one API for one node.
"""

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from cluster.common.exits import OperationFailedError, UsageError
from cluster.common.files.copies import ServiceFiles
from cluster.emulator.status.faults import COMPACTED_AT
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.external.proxy.client_rules import MARKER_KEY

if TYPE_CHECKING:
    from cluster.client.dlog.admin import Admin
    from cluster.client.store import Store
    from node.dlog.status import PartitionSnapshot

_NOTES_MAX: Final = 4
"""The notes of a fault name at most this many partitions."""


def compact(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client compact`: compact the revisions that the watches have missed, and tell the gateways the revision.

    The fault's rule already keeps all events from the watches. With `--for`, they miss events for that long first.
    """
    if "for_ms" in fault.given:
        yield from fault.hold()
    revision = yield from compact_now(faults, fault)
    assert fault.client_rule is not None
    fault.client_rule = replace(fault.client_rule, revision=revision)
    yield from faults.publish_client_rules()


def compact_now(faults: Faults, fault: Running) -> Operation:
    """Compact the whole history, and return the revision."""

    def write_and_compact(store: Store) -> int:
        from node.kv import model

        # Make new revisions, because a compaction cancels only a watch that has missed one.
        store.do(model.Put(MARKER_KEY))
        revision = store.do(model.Delete(MARKER_KEY)).revision
        try:
            store.do(model.Compact(revision))
        except model.RefusedError as error:
            if error.why is not model.Why.COMPACTED:  # somebody else was faster
                raise
        return revision

    revision = yield from _as_client(faults, fault, write_and_compact)
    fault.notes.append(f"{COMPACTED_AT} {revision}")
    return revision


def expire_leases(faults: Faults, fault: Running) -> Operation[None]:
    """Revoke leases, as etcd's leader does when they expire.

    `--key` selects the leases of the keys with that prefix. `--lease N` selects only the Nth, oldest key first.
    While a test runs a service, only its leases count, or those of its `--copy`.
    """
    is_chosen = _choice_of_leases(faults, fault)
    key = str(fault.given.get("key", "")).encode()
    position = fault.option("lease")

    def expire(store: Store) -> int:
        from node.kv import model, reserved

        leases = _leases_of_keys(store, key) if key or position else []
        # Without a prefix, add all other leases after those, and leave out raftdeck's own.
        if not key:
            listed = store.do(model.ReadSummary(leases=True, by_expiry=True)).leases
            leases = [
                lease_id
                for lease_id in dict.fromkeys([*leases, *listed])
                if lease_id not in reserved.LEASE_IDS
            ]
        leases = list(filter(is_chosen, leases))
        if position:
            leases = leases[position - 1 : position]
        expired = 0
        for lease in leases:
            try:
                store.do(model.Revoke(lease))
                expired += 1
            except model.RefusedError as error:
                if error.why is not model.Why.LEASE_NOT_FOUND:  # it has just ended by itself
                    raise
        return expired

    fault.struck((yield from _as_client(faults, fault, expire)))


def _choice_of_leases(faults: Faults, fault: Running) -> Callable[[int], bool]:
    """Return the test for whether a lease belongs to a client that the fault can affect."""
    files, rule = ServiceFiles(faults.run_dir), fault.client_rule
    assert rule is not None
    table, sightings = files.table(), files.leases()

    def is_chosen(lease: int) -> bool:
        incarnation = sightings[lease].incarnation if lease in sightings else None
        return rule.selects(incarnation) and not (table and table.spares(incarnation))

    return is_chosen


def _leases_of_keys(store: Store, prefix: bytes) -> list[int]:
    """Return the ids of the leases of the keys with this prefix, oldest key first.

    Unlike an order by id or by deadline, this order is the same in each run.
    """
    from cluster.client.store import with_prefix
    from node.kv import model

    items = store.do(model.Select(*with_prefix(prefix), keys_only=True)).items
    oldest_first = sorted(items, key=lambda item: item.create_revision)
    return list(dict.fromkeys(item.lease for item in oldest_first if item.lease))


def rebalance(faults: Faults, fault: Running) -> Operation[None]:
    """Force a rebalance of the consumer group `--group`, or of all groups.

    Do not wait for the members to rejoin, because the caller may be the one that has to poll them.
    """

    def force(admin: Admin) -> int:
        run = admin.session.run
        groups = admin.groups
        names = [str(fault.given["group"])] if "group" in fault.given else run(groups.names)
        return sum(bool(run(groups.force_rebalance, name)) for name in names)

    fault.struck((yield from _as_admin(faults, fault, force)))


def expire_transactions(faults: Faults, fault: Running) -> Operation[None]:
    """Abort the open transaction `--id`, or all, as a coordinator does after `transaction.timeout.ms`."""
    name = str(fault.given["id"]) if "id" in fault.given else None

    def expire(admin: Admin) -> int:
        return len(admin.session.run(admin.transactions.expire, name))

    fault.struck((yield from _as_admin(faults, fault, expire)))


def move_leaders(faults: Faults, fault: Running) -> Operation[None]:
    """Move the partitions that the fault's nodes lead to other in-sync replicas, until the fault ends."""
    operations = faults.operations
    rng = random.Random(fault.seed)
    moves = dict[int, int]()  # the new leader by partition id
    partitions = yield from _as_admin(faults, fault, lambda admin: _partitions(admin, fault))
    sessions = (yield from operations.fresh_frame()).brokers
    assert sessions is not None  # `client_faults._rule` has checked that the cluster serves Kafka
    for partition in partitions:
        leader, _, in_sync = sessions.roles(partition.id, partition.replicas)
        others = [node for node in in_sync if node != leader and node not in sessions.silent]
        if leader in fault.nodes:
            text = "no other replica is in sync"
            if others:
                # Choose at random, but prefer a node that the fault does not name.
                moves[partition.id] = min(
                    others, key=lambda node: (node in fault.nodes, rng.random())
                )
                text = f"from n{leader} to n{moves[partition.id]}"
            if len(fault.notes) < _NOTES_MAX:
                fault.notes.append(f"{partition.log}/{partition.number}: {text}")

    operations.observer.controller.moved[fault.number] = moves
    try:
        yield from _publish_roles(operations)
        fault.struck(len(moves))
        if moves:
            fault.last_from(time.monotonic_ns())  # `--for` counts from now
            yield from fault.hold()
    finally:
        del operations.observer.controller.moved[fault.number]
    yield from _publish_roles(operations)


def move_coordinators(faults: Faults, fault: Running) -> Operation[None]:
    """Until the fault ends, let only brokers outside the fault's nodes coordinate groups and transactions."""
    operations = faults.operations
    candidates = set((yield from operations.fresh_frame()).able_brokers())
    if candidates <= set(fault.nodes):
        fault.notes.append("no other broker can coordinate")
        return
    operations.observer.controller.relieved[fault.number] = fault.nodes
    try:
        yield from _publish_roles(operations)
        fault.struck(len(candidates.intersection(fault.nodes)))
        fault.last_from(time.monotonic_ns())  # `--for` counts from now
        yield from fault.hold()
    finally:
        del operations.observer.controller.relieved[fault.number]
    yield from _publish_roles(operations)


def _publish_roles(operations: Operations) -> Operation[None]:
    """Send the gateways the current partition leaders and coordinators, and wait until they confirm."""
    operations.gateways.see((yield from operations.fresh_frame()))
    yield from operations.gateways.settle()


def _partitions(admin: Admin, fault: Running) -> list[PartitionSnapshot]:
    """Return the current state of the partitions that `--topic` and `--partition` select; by default, of all."""
    topic = fault.given.get("topic")
    number = fault.given.get("partition")
    if topic is not None:
        reports = admin.describe(str(topic), None if number is None else [int(number)])
        return [report.now for report in reports.values()]
    rows = (report.now for log in admin.logs() for report in admin.describe(log.name).values())
    return [row for row in rows if number in (None, row.number)]


def _as_client(faults: Faults, fault: Running, work: Callable[[Store], int]) -> Operation:
    """Run `work` in a thread with a key-value client that may change raftdeck's own keys. Return its result."""
    from cluster.client.api import Client, timeout_for
    from cluster.client.store import Store

    endpoints = faults.endpoints()

    def run() -> int:
        with Client(endpoints, timeout_for(endpoints)) as client:
            return work(Store(client.allowing_reserved()))

    return _in_thread(fault, run)


def _as_admin(faults: Faults, fault: Running, work: Callable[[Admin], object]) -> Operation:
    """Run `work` in a thread with an admin client of the logs behind Kafka's topics. Return its result."""
    from cluster.client.dlog.admin import Admin

    endpoints = faults.endpoints()

    def run() -> object:
        with Admin(endpoints) as admin:
            return work(admin)

    return _in_thread(fault, run)


def _in_thread(fault: Running, work: Callable[[], object]) -> Operation:
    """Run the blocking `work` in a thread, and yield until it ends, so that the supervisor's loop goes on.

    Return its result. A client's error becomes a `CommandError` that names the fault.
    """
    from cluster.client.dlog.errors import LogError
    from cluster.client.types import ClientError
    from node.kv.model import RefusedError

    done: Future[object] = Future()

    def run() -> None:
        try:
            done.set_result(work())
        except Exception as error:
            done.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    while not done.done():
        yield
    try:
        return done.result()
    except LogError as error:
        raise UsageError(f"{fault.verb.command}: {error}") from None
    except (ClientError, RefusedError) as error:
        raise OperationFailedError(f"{fault.verb.command}: {error}; see: raftdeck status") from None
