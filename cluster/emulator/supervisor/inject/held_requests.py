"""`client before`, which holds one request while something else happens, and the steps that `service_faults` shares.

The gateway lets the request go on when the fault's rule ends, which is when its procedure returns.
The *event* of `client before` is the second fault, such as a kill, which is injected while the request is held.
A *tally* is a file to which the gateways append one byte, a *mark*, for each occurrence that they count.
"""

import contextlib
import time
from collections.abc import Generator
from typing import Final

from cluster.common.exits import OperationFailedError
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import ACTIONS_BY_NAME, DOWN_MS, EVENT_ACTIONS, QUIET_MS, Action
from cluster.emulator.supervisor.inject.api_faults import compact_now
from cluster.emulator.supervisor.inject.faults import Faults, Injection, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import HELD_ONE_ENDED, OVERTAKEN, Tally
from node.faults.fields import FOR_MS_MAX

_LAG_S_MAX: Final = 10.0
"""A request such as Lock may itself wait for a client whose watch is held back."""
_BRIEF_ISOLATION_MS: Final = 1_000
"""Besides the time for an election."""
_QUIET_SHARE_AFTER_OVERTAKING: Final = 0.25
_QUIETS_MAX: Final = 2
"""A client that never rests cannot prolong a hold beyond so many times `--quiet`."""


def event_of(fault: Running) -> Action:
    """Return the verb of the fault that `client before` injects while the request is held."""
    return EVENT_ACTIONS[str(fault.given["event"])]


def before(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client before`: wait until a gateway holds the request, then inject the event, such as a kill."""
    node = yield from _await_hold(fault)
    if node is None:
        return
    event = event_of(fault)
    everyone = tuple(faults.operations.processes)
    match event.word:
        case "kill":
            yield from _kill(faults, fault, node)
        case "isolate":
            yield from _isolate(faults, fault, node)
        case "cut":
            yield from run_event(
                faults, fault, event, everyone, {"for_ms": _failover_ms(faults, fault)}
            )
        case "compact" if "Watch" in str(fault.given["requests"]).split(","):
            # The held request may itself be the one that opens a watch, so do not wait for an open one.
            yield from compact_now(faults, fault)
        case "compact":
            yield from _compact_behind(faults, fault)
        case "expire-lease":
            yield from expire_leases(faults, fault)
        case "move-leader":
            options = {"for_ms": FOR_MS_MAX, **passed_on(fault, "topic")}
            yield from run_event(faults, fault, event, (node,), options)
        case "move-coordinator":
            yield from run_event(faults, fault, event, (node,), {"for_ms": FOR_MS_MAX})
        case _:
            yield from run_event(faults, fault, event, everyone, {})


def _await_hold(fault: Running) -> Generator[None, None, int | None]:
    """Wait until a gateway holds the request, and return that gateway's node. None if the fault ends first."""
    tally = fault.tally
    assert tally is not None
    # The rule applies to a single request, so the tally is used up as soon as that request is held.
    yield from fault.hold(tally.is_used_up)
    return tally.first_node() if tally.is_used_up() else None


def passed_on(fault: Running, option: str) -> Options:
    """Return one option of this fault, for the fault that it injects; nothing if the user has not given it."""
    return {option: fault.given[option]} if option in fault.given else {}


def run_event(
    faults: Faults, fault: Running, verb: Action, nodes: tuple[int, ...], options: Options
) -> Operation:
    """Inject the fault that happens while a request is held."""
    injection = Injection(verb, nodes, options, fault.seed, fault.step)
    return faults.inject(injection, fault.procedure_of)


def is_of_etcd(fault: Running) -> bool:
    """Tell whether a fault hits requests of etcd, and not of Kafka."""
    return fault.client_rule is not None and fault.client_rule.api == "etcd"


def _failover_ms(faults: Faults, fault: Running) -> int:
    """Return how long the clients of a dead leader may have to wait for the next one."""
    spec = faults.operations.spec
    return spec.timers.election_ms_max if is_of_etcd(fault) else spec.broker_session_ms


def _place_leader(faults: Faults, fault: Running, node: int) -> Operation[None]:
    """Make `node` the leader, so that its loss forces an election. With `--brief`, make sure that another leads."""
    frame = yield from faults.operations.fresh_frame()
    leader = frame.leader()
    wanted = node
    if fault.option("brief"):
        others = [
            other for other in frame.following() if other != node and other not in frame.learners()
        ]
        wanted = leader if leader in others else min(others, default=node)
    if wanted != leader:
        yield from run_event(faults, fault, ACTIONS_BY_NAME["lead"], (wanted,), {})


def _kill(faults: Faults, fault: Running, node: int) -> Operation[None]:
    """Kill the node whose gateway holds the request. It restarts after `DOWN_MS`."""
    if is_of_etcd(fault):
        yield from _place_leader(faults, fault, node)
    yield from run_event(faults, fault, event_of(fault), (node,), {"for_ms": DOWN_MS})
    if fault.option("brief"):  # do not wait for the session timeout of a Kafka broker
        faults.operations.observer.controller.expire_sessions(time.monotonic())


def _isolate(faults: Faults, fault: Running, node: int) -> Operation[None]:
    """Cut off the node whose gateway holds the request, for long enough that other nodes take over its roles."""
    operations = faults.operations
    spec = faults.operations.spec
    if is_of_etcd(fault):
        yield from _place_leader(faults, fault, node)
        failover_ms = 0  # etcd needs only the election, whose time is added below
    elif fault.option("brief"):
        failover_ms = _BRIEF_ISOLATION_MS
    else:
        # Kafka fences a broker when its session times out. Allow half a session more: if the node was the
        # controller, the next controller starts that timeout anew.
        failover_ms = spec.broker_session_ms * 3 // 2
    for_ms = failover_ms + 2 * spec.timers.election_ms_max
    yield from run_event(faults, fault, event_of(fault), (node,), {"for_ms": for_ms})
    if fault.option("brief") and not is_of_etcd(fault):
        # The broker must know that it is cut off before it is fenced, or it would learn of its successor.
        operations.gateways.see((yield from operations.fresh_frame()))
        yield from operations.gateways.settle()
        operations.observer.controller.expire_sessions(time.monotonic())


def _compact_behind(faults: Faults, fault: Running) -> Operation[None]:
    """Make the watches miss the held request: delay them, release the request, and compact once it has ended."""
    everyone = tuple(faults.operations.processes)
    activity = Tally.of_others(faults.run_dir, fault.number)
    # The `compact` fault delays the watches while it is active, and compacts when it is ended below.
    _, compact_number = yield from run_event(
        faults, fault, event_of(fault), everyone, {"for_ms": FOR_MS_MAX}
    )
    fault.client_rule = None  # without the rule, the gateway releases the request
    yield from faults.publish_client_rules()
    deadline = time.monotonic() + _LAG_S_MAX
    while not (fault.is_over or HELD_ONE_ENDED in activity.marks() or time.monotonic() > deadline):
        yield
    with contextlib.suppress(OperationFailedError):  # a heal has already ended both faults
        yield from faults.end(compact_number)


def expire_leases(faults: Faults, fault: Running) -> Operation[None]:
    """Expire the clients' leases (or the one of `--lease`), and wait until the other clients have reacted."""
    verb = ACTIONS_BY_NAME["client-expire-lease"]
    everyone = tuple(faults.operations.processes)
    yield from run_event(faults, fault, verb, everyone, passed_on(fault, "lease"))
    since = len(Tally.of_others(faults.run_dir, fault.number).marks())
    yield from let_others_act(faults, fault, since)


def let_others_act(faults: Faults, fault: Running, since: int) -> Operation[None]:
    """Wait until the other clients have acted, for example by taking over a lock. The first `since` marks are older.

    A server cannot see a client that sleeps, so the wait ends when no request has begun or ended for `--quiet`.
    A fraction of that time is enough once another client has made the same write as the held one (`OVERTAKEN`).
    """
    activity = Tally.of_others(faults.run_dir, fault.number)
    quiet_s = (fault.option("quiet_ms") or QUIET_MS) / 1000
    marks_seen = len(activity.marks())
    began_at = changed_at = time.monotonic()
    while not fault.is_over:
        yield
        marks = activity.marks()
        now = time.monotonic()
        if len(marks) > marks_seen:
            marks_seen = len(marks)
            changed_at = now
        share = _QUIET_SHARE_AFTER_OVERTAKING if OVERTAKEN in marks[since:] else 1
        if now > changed_at + share * quiet_s or now > began_at + _QUIETS_MAX * quiet_s:
            return
