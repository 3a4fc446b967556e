"""The faults of leases, history, groups, transactions and partitions.

These belong to the whole cluster, so the supervisor acts on them itself, as a client.
"""

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.status.faults import COMPACTED_AT
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.external.proxy.client_rules import MARKER_KEY

if TYPE_CHECKING:
    from cluster.client.dlog.admin import Admin
    from cluster.client.store import Store
    from node.dlog.status import PartitionSnapshot

_NOTES_MAX: Final = 4
"""A proof names so many of the partitions that have moved."""


def compact(faults: Faults, fault: Running) -> Operation[None]:
    """The watches get nothing from now on. Compact what they miss, and then tell the gateways the revision."""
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
    """Revoke leases, which is what etcd's leader does when they expire."""
    key = str(fault.given.get("key", "")).encode()
    place = fault.option("lease")

    def expire(store: Store) -> int:
        from node.kv import model, reserved

        leases = _leases_of_keys(store, key) if key or place else []
        if not key:
            listed = store.do(model.ReadSummary(leases=True, by_expiry=True)).leases
            leases = [
                lease_id
                for lease_id in dict.fromkeys([*leases, *listed])
                if lease_id not in reserved.LEASE_IDS
            ]
        if place:
            leases = leases[place - 1 : place]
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


def _leases_of_keys(store: Store, prefix: bytes) -> list[int]:
    """Return them by the age of their keys. Unlike their ids and deadlines, that order is the same in each run."""
    from cluster.client.store import with_prefix
    from node.kv import model

    items = store.do(model.Select(*with_prefix(prefix), keys_only=True)).items
    oldest_first = sorted(items, key=lambda item: item.create_revision)
    return list(dict.fromkeys(item.lease for item in oldest_first if item.lease))


def rebalance(faults: Faults, fault: Running) -> Operation[None]:
    """End the generations of groups. The verb does not wait for the members, which its caller may have to poll."""

    def force(admin: Admin) -> int:
        run = admin.session.run
        groups = admin.groups
        names = [str(fault.given["group"])] if "group" in fault.given else run(groups.names)
        return sum(bool(run(groups.force_rebalance, name)) for name in names)

    fault.struck((yield from _as_admin(faults, fault, force)))


def expire_transactions(faults: Faults, fault: Running) -> Operation[None]:
    """Do now what a coordinator does after `transaction.timeout.ms`."""
    name = str(fault.given["id"]) if "id" in fault.given else None

    def expire(admin: Admin) -> int:
        return len(admin.session.run(admin.transactions.expire, name))

    fault.struck((yield from _as_admin(faults, fault, expire)))


def move_leaders(faults: Faults, fault: Running) -> Operation[None]:
    """Give the partitions other leaders until the fault ends. Only a replica that is in sync can lead."""
    operations = faults.operations
    draws = random.Random(fault.seed)
    moves = dict[int, int]()
    rows = yield from _as_admin(faults, fault, lambda admin: _partitions(admin, fault))
    sessions = (yield from operations.fresh_frame()).brokers
    assert sessions is not None  # `_rule` has found Kafka's gateways
    for row in rows:
        leader, _, in_sync = sessions.roles(row.id, row.replicas)
        others = [node for node in in_sync if node != leader and node not in sessions.silent]
        if leader in fault.nodes:
            text = "no other replica is in sync"
            if others:
                moves[row.id] = min(others, key=lambda node: (node in fault.nodes, draws.random()))
                text = f"from n{leader} to n{moves[row.id]}"
            if len(fault.notes) < _NOTES_MAX:
                fault.notes.append(f"{row.log}/{row.number}: {text}")

    operations.observer.controller.moved[fault.number] = moves
    try:
        yield from _publish_roles(operations)
        fault.struck(len(moves))
        if moves:
            fault.last_from(time.monotonic_ns())
            yield from fault.hold()
    finally:
        del operations.observer.controller.moved[fault.number]
    yield from _publish_roles(operations)


def move_coordinators(faults: Faults, fault: Running) -> Operation[None]:
    """Let the other brokers coordinate all groups and transactional ids until the fault ends."""
    operations = faults.operations
    able = set((yield from operations.fresh_frame()).able_brokers())
    if able <= set(fault.nodes):
        fault.notes.append("no other broker can coordinate")
        return
    operations.observer.controller.relieved[fault.number] = fault.nodes
    try:
        yield from _publish_roles(operations)
        fault.struck(len(able.intersection(fault.nodes)))
        fault.last_from(time.monotonic_ns())
        yield from fault.hold()
    finally:
        del operations.observer.controller.relieved[fault.number]
    yield from _publish_roles(operations)


def _publish_roles(operations: Operations) -> Operation[None]:
    operations.gateways.see((yield from operations.fresh_frame()))
    yield from operations.gateways.settle()


def _partitions(admin: Admin, fault: Running) -> list[PartitionSnapshot]:
    """Return the partitions that the options select."""
    topic = fault.given.get("topic")
    number = fault.given.get("partition")
    if topic is not None:
        reports = admin.describe(str(topic), None if number is None else [int(number)])
        return [report.now for report in reports.values()]
    rows = (report.now for log in admin.logs() for report in admin.describe(log.name).values())
    return [row for row in rows if number in (None, row.number)]


def _as_client(faults: Faults, fault: Running, work: Callable[[Store], int]) -> Operation:
    """Return the result of `work` on the map."""
    from cluster.client.api import Client, timeout_for
    from cluster.client.store import Store

    endpoints = faults.endpoints()

    def run() -> int:
        with Client(endpoints, timeout_for(endpoints)) as client:
            return work(Store(client.allowing_reserved()))

    return _in_thread(fault, run)


def _as_admin(faults: Faults, fault: Running, work: Callable[[Admin], object]) -> Operation:
    """Return the result of `work` on the logs."""
    from cluster.client.dlog.admin import Admin

    endpoints = faults.endpoints()

    def run() -> object:
        with Admin(endpoints) as admin:
            return work(admin)

    return _in_thread(fault, run)


def _in_thread(fault: Running, work: Callable[[], object]) -> Operation:
    """Return the result of `work`, which may block."""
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
