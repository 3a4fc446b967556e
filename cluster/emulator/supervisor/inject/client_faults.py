"""The procedures of the faults between clients and gateways. The gateways apply them: `cluster.external.proxy.faults`.

Leases, history, groups, transactions and partitions belong to the whole cluster. So the supervisor acts on them itself.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.faults.apis import ERRORS, apis_for, fitting_error
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_NAME, DOWN_MS, Action
from cluster.emulator.supervisor.arguments import ActionRequest
from cluster.emulator.supervisor.inject.faults import Faults, Procedure, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import MARKER_KEY, ClientRule, Tally

if TYPE_CHECKING:
    from cluster.client.dlog.admin import Admin
    from cluster.client.store import Store
    from node.dlog.status import PartitionSnapshot

_AFTER_APPEND: Final = "NOT_ENOUGH_REPLICAS_AFTER_APPEND"
"""This error says that the batch is in the log, so `client fail` applies the request too."""
_REACTION_MS: Final = 500
"""In `client before`, the time for a request to be applied, or for another client to take over an expired lock."""
_NOTES_MAX: Final = 4
"""A proof names so many of the partitions that have moved."""


def at_the_ports(faults: Faults, fault: Running) -> Operation:
    """Run any fault of the group `client`."""
    rule = _rule(faults, fault)
    tally = Tally(faults.run_dir, fault.number, rule.times)
    skipped = Tally.of_skipped(faults.run_dir, rule)
    tally.create()
    skipped.create()
    fault.tally, fault.client_rule = tally, rule
    try:
        yield from faults.announced(fault, _between_rules(faults, fault, tally))
    finally:
        fault.read_tally()
        fault.tally = None
        tally.remove()
        skipped.remove()


def _rule(faults: Faults, fault: Running) -> ClientRule:
    """Return what the gateways must do. Raises `UsageError` if the cluster lacks the API."""
    given, verb, served = fault.given, fault.verb, faults.operations.spec.apis
    requests = str(given.get("requests", ""))
    wanted = apis_for(given, verb.api)
    api = wanted[0] if len(wanted) == 1 else ""
    if not faults.operations.spec.kind.needs_ports:
        if api and api not in served:
            raise UsageError(f"{verb.command}: this server has no {api} ports; leave out --api")
    elif not any(one in served for one in wanted):
        flags = " or ".join(f"--{one}" for one in wanted)
        fixtures = " or ".join(f"raftdeck.{one}(3)" for one in wanted)
        scenario = " or ".join(f'"{one}"' for one in wanted)
        raise UsageError(
            f"{verb.command}: this cluster has no {' or '.join(wanted)} gateways; start it with:"
            f" raftdeck up {flags}; in a test: {fixtures}; in a scenario: workload.api = {scenario}"
        )
    if "event" in given and (event := _event(fault)).api not in ("", api):
        raise UsageError(f"{verb.command}: {event.word} is a fault of {event.api}, not of {api}")
    error = str(given.get("error", ERRORS[api][0])) if "error" in verb.options else ""
    if error and api == "kafka":
        error = fitting_error(requests, given.get("error"))
    return ClientRule(
        fault=fault.number,
        effect="fail-after" if error == _AFTER_APPEND else verb.word,
        nodes=fault.nodes,
        api=api,
        requests=tuple(filter(None, requests.split(","))),
        error=error,
        odds=int(given.get("odds", 100)),
        times=1 if "event" in given else fault.option("times"),
        nth=fault.option("nth") or 1,
        reset_ms=fault.option("reset_ms") if "reset_ms" in given else None,
        delay_ms=fault.option("delay_ms"),
        rate=fault.option("rate"),
        key=str(given.get("key", "")),
        topic=str(given.get("topic", "")),
        seed=fault.seed % (1 << 63),
        only=str(given.get("only", "")),
    )


def _between_rules(faults: Faults, fault: Running, tally: Tally) -> Operation:
    """Give the gateways the rule, and take it back at the end. They apply a verb without a duration at once."""
    try:
        fault.notes += yield from faults.publish_client_rules()
        if fault.verb.word in _STEPS:
            yield from _STEPS[fault.verb.word](faults, fault)
        elif "for_ms" in fault.verb.options:
            yield from fault.hold(tally.is_used_up)
    finally:
        fault.client_rule = None
        faults.share_client_rules()
    yield from faults.publish_client_rules()
    fault.stands = True


def _event(fault: Running) -> Action:
    word = fault.given["event"]
    return next(x for x in ACTIONS if x.word == word)


def _before(faults: Faults, fault: Running) -> Operation:
    """Wait until a gateway holds the request, and begin the other fault. The request goes on when the rule ends."""
    tally, rule, event, operations = (
        fault.tally,
        fault.client_rule,
        _event(fault),
        faults.operations,
    )
    assert tally is not None
    assert rule is not None
    yield from fault.hold(tally.is_used_up)
    if not tally.is_used_up():
        return

    def run(verb: Action, nodes: tuple[int, ...], **options: int) -> Operation:
        request = ActionRequest(verb.name, "", fault.seed, fault.step, options)
        return faults.carry_out(verb, nodes, request)

    own, everyone = (tally.first_node(),), tuple(operations.processes)
    needs_leader = event.group != "client" and rule.api == "etcd"
    if needs_leader and ((yield from operations.fresh_frame()).leader(),) != own:
        yield from run(ACTIONS_BY_NAME["lead"], own)
    if event.word == "kill":
        yield from run(event, own, for_ms=DOWN_MS)
    elif event.word == "isolate":
        spec = operations.spec
        # If the node was the controller, its successor begins its session anew.
        failover_ms = spec.broker_session_ms * 3 // 2 if rule.api == "kafka" else 0
        yield from run(event, own, for_ms=failover_ms + 2 * spec.timers.election_ms_max)
    elif event.word == "compact" and "Watch" in rule.requests:
        yield from _compact_now(faults, fault)  # no watch need be open yet
    elif event.word == "compact":
        yield from run(event, everyone, for_ms=_REACTION_MS)  # so the watches miss this request
    else:
        yield from run(event, everyone)
    if event.word == "expire-lease":
        yield from fault.pause(_REACTION_MS / 1000)


def _compact(faults: Faults, fault: Running) -> Operation:
    """The watches get nothing from now on. Compact what they miss, and then tell the gateways the revision."""
    if "for_ms" in fault.given:
        yield from fault.hold()
    revision = yield from _compact_now(faults, fault)
    assert fault.client_rule is not None
    fault.client_rule = replace(fault.client_rule, revision=revision)
    yield from faults.publish_client_rules()


def _compact_now(faults: Faults, fault: Running) -> Operation:
    """Compact the whole history, and return the revision."""

    def compact(store: Store) -> int:
        from node.kv import model

        store.do(model.Put(MARKER_KEY))
        revision = store.do(model.Delete(MARKER_KEY)).revision
        try:
            store.do(model.Compact(revision))
        except model.RefusedError as error:
            if error.why is not model.Why.COMPACTED:  # somebody else was faster
                raise
        return revision

    revision = yield from _as_client(faults, fault, compact)
    fault.notes.append(f"compacted at revision {revision}")
    return revision


def _expire_leases(faults: Faults, fault: Running) -> Operation:
    """Revoke leases, which is what etcd's leader does when they expire."""
    key = str(fault.given.get("key", "")).encode()

    def expire(store: Store) -> int:
        from cluster.client.store import with_prefix
        from node.kv import model, reserved

        if key:
            found = store.do(model.Select(*with_prefix(key), keys_only=True))
            leases = {item.lease for item in found.items} - {0}
        else:
            listed = store.do(model.ReadSummary(leases=True)).leases
            leases = {lease for lease in listed if lease not in reserved.LEASE_IDS}
        expired = 0
        for lease in sorted(leases):
            try:
                store.do(model.Revoke(lease))
                expired += 1
            except model.RefusedError as error:
                if error.why is not model.Why.LEASE_NOT_FOUND:  # it has just ended by itself
                    raise
        return expired

    fault.struck((yield from _as_client(faults, fault, expire)))


def _rebalance(faults: Faults, fault: Running) -> Operation:
    """End the generations of groups. The verb does not wait for the members, which its caller may have to poll."""

    def rebalance(admin: Admin) -> int:
        run, groups = admin.session.run, admin.groups
        names = [str(fault.given["group"])] if "group" in fault.given else run(groups.names)
        return sum(bool(run(groups.force_rebalance, name)) for name in names)

    fault.struck((yield from _as_admin(faults, fault, rebalance)))


def _expire_transactions(faults: Faults, fault: Running) -> Operation:
    """Do now what a coordinator does after `transaction.timeout.ms`."""
    name = str(fault.given["id"]) if "id" in fault.given else None

    def expire(admin: Admin) -> int:
        return len(admin.session.run(admin.transactions.expire, name))

    fault.struck((yield from _as_admin(faults, fault, expire)))


def _move_leaders(faults: Faults, fault: Running) -> Operation:
    """Give the partitions other leaders until the fault ends. Only a replica that is in sync can lead."""
    operations, draws, moves = faults.operations, random.Random(fault.seed), dict[int, int]()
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

    def publish() -> Operation:
        operations.ports.see((yield from operations.fresh_frame()))
        yield from operations.ports.settle()

    operations.observer.controller.moved[fault.number] = moves
    try:
        yield from publish()
        fault.struck(len(moves))
        if moves:
            fault.last_from(time.monotonic_ns())
            yield from fault.hold()
    finally:
        del operations.observer.controller.moved[fault.number]
    yield from publish()


def _partitions(admin: Admin, fault: Running) -> list[PartitionSnapshot]:
    """Return the partitions that the options select."""
    topic, number = fault.given.get("topic"), fault.given.get("partition")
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


_STEPS: Final[dict[str, Procedure]] = {
    "before": _before,
    "compact": _compact,
    "expire-lease": _expire_leases,
    "expire-transaction": _expire_transactions,
    "move-leader": _move_leaders,
    "rebalance": _rebalance,
}
"""The verbs that need more than a rule at the gateways."""
